"""`run --sandbox`: confines a program's files, environment and signals, besides its network."""
