/* Reads a quoted name from each line, and answers as an actor: "ADDRESS CANONICAL-NAME REVERSE-NAME", or "failed". */
#include <netdb.h>
#include <stdio.h>

int main(void)
{
    struct addrinfo hints = {.ai_socktype = SOCK_STREAM, .ai_flags = AI_CANONNAME}, *found;
    char name[256];

    while (scanf(" \"%255[^\"]\"", name) == 1) {
        char address[64] = "", reverse[256] = "";

        if (getaddrinfo(name, NULL, &hints, &found)) {
            puts("{\"value\": \"failed\"}");
        } else {
            getnameinfo(found->ai_addr, found->ai_addrlen, address, sizeof address, NULL, 0, NI_NUMERICHOST);
            getnameinfo(found->ai_addr, found->ai_addrlen, reverse, sizeof reverse, NULL, 0, 0);
            printf("{\"value\": \"%s %s %s\"}\n", address, found->ai_canonname, reverse);
            freeaddrinfo(found);
        }
        fflush(stdout);
    }
    return 0;
}
