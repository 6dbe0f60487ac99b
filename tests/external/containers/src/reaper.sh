# Stands in for Testcontainers' reaper, whose image is in a registry: it accepts clients, and removes nothing.
nc -ll -p 8080 -e sh -c 'while read -r _; do echo ACK; done' &
sleep 1
echo "1 Started!"
wait
