# Prints the reply to a request, with gawk's network files.
BEGIN {
    server = "/inet/tcp/0/web/80"
    printf "GET / HTTP/1.0\r\n\r\n" |& server
    while ((server |& getline line) > 0)
        print line
}
