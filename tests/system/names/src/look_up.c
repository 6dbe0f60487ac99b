// Looks up each argument, FAMILY:NAME, with the C library, or with c-ares if WITH_ARES is defined. FAMILY is 4, 6, or 0
// for both. Prints a line for each: the canonical name and the addresses, or "none".
#include <arpa/inet.h>
#include <netdb.h>
#include <stdio.h>

static void print_address(const struct sockaddr *address, socklen_t size) {
    char text[NI_MAXHOST];
    getnameinfo(address, size, text, sizeof text, NULL, 0, NI_NUMERICHOST);
    printf(" %s", text);
}

#ifdef WITH_ARES
#include <ares.h>

static void on_result(void *argument, int status, int timeouts, struct ares_addrinfo *found) {
    if (status != ARES_SUCCESS) {
        printf("%s", status == ARES_ENOTFOUND || status == ARES_ENODATA ? "none" : ares_strerror(status));
        return;
    }
    printf("%s", found->cnames ? found->cnames->name : found->name);
    for (struct ares_addrinfo_node *each = found->nodes; each; each = each->ai_next)
        print_address(each->ai_addr, each->ai_addrlen);
}

static void look_up(const char *name, int family) {
    static ares_channel channel;
    if (!channel)
        ares_init(&channel);
    struct ares_addrinfo_hints hints = {.ai_family = family, .ai_flags = ARES_AI_CANONNAME | ARES_AI_NOSORT};
    ares_getaddrinfo(channel, name, NULL, &hints, on_result, NULL);
    for (;;) {
        fd_set readers, writers;
        FD_ZERO(&readers);
        FD_ZERO(&writers);
        struct timeval timeout;
        int count = ares_fds(channel, &readers, &writers);
        if (!count)
            return;
        select(count, &readers, &writers, NULL, ares_timeout(channel, NULL, &timeout));
        ares_process(channel, &readers, &writers);
    }
}
#else
static void look_up(const char *name, int family) {
    struct addrinfo *found, hints = {.ai_family = family, .ai_socktype = SOCK_STREAM, .ai_flags = AI_CANONNAME};
    int error = getaddrinfo(name, NULL, &hints, &found);
    if (error) {
        enum { GLIBC_NO_DATA = -5 };
        printf("%s", error == EAI_NONAME || error == GLIBC_NO_DATA ? "none" : gai_strerror(error));
        return;
    }
    printf("%s", found->ai_canonname);
    for (struct addrinfo *each = found; each; each = each->ai_next)
        print_address(each->ai_addr, each->ai_addrlen);
}
#endif

int main(int count, char **arguments) {
    for (int index = 1; index < count; index++) {
        char family = arguments[index][0];
        look_up(arguments[index] + 2, family == '4' ? AF_INET : family == '6' ? AF_INET6 : AF_UNSPEC);
        printf("\n");
    }
}
