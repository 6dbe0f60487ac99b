name: stack
services:
  db:
    image: localhost/box:1
    user: www
    command: sh /start.sh
    stop_signal: SIGINT
    ports: ["5432:5432"]
    volumes: ["/usr:/usr:ro", "./start_db.sh:/start.sh:ro", "db-data:/tmp"]
    healthcheck:
      test: sh -c '/usr/lib/postgresql/*/bin/pg_isready -h 127.0.0.1'
      interval: 500ms
      retries: 200
volumes:
  db-data:
