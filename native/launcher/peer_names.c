/* Finds the running programs that the variables name, as launch/peer_names.py does. */
#include "launcher.h"
#include <strings.h>

static const char WORD_BYTES[] = "ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789_.-";
static const char DOMAIN_SUFFIX[] = ".appswitch";

static struct bytes without_domain(struct bytes word)
{
    const size_t suffix_size = sizeof DOMAIN_SUFFIX - 1;
    while (word.size && word.data[word.size - 1] == '.')
        word.size--;
    if (word.size >= suffix_size && !strncasecmp(word.data + word.size - suffix_size, DOMAIN_SUFFIX, suffix_size))
        word.size -= suffix_size;
    return word;
}

static void mark(struct peer_names *peers, struct bytes word)
{
    for (struct peer_name *peer = peers->all; peer < peers->all + peers->count; peer++)
        if (peer->name.size == word.size && !strncasecmp(peer->name.data, word.data, word.size))
            peer->is_found = true;
}

/* `running` has the switch's names and addresses, separated by spaces. They are copied. */
bool find_peer_names(struct peer_names *peers, struct bytes running)
{
    if (!(peers->text = strndup(running.data, running.size)))
        return false;
    for (char *name = strtok(peers->text, " "); name && peers->count < COUNT(peers->all); name = strtok(NULL, " "))
        peers->all[peers->count++] = (struct peer_name){{name, strlen(name)}, false};
    for (char **entry = environ; *entry && peers->count; entry++) {
        const char *rest = strchr(*entry, '=');
        if (!rest || rest[1] == '/')
            continue;
        while ((rest = strpbrk(rest, WORD_BYTES))) {
            size_t size = strspn(rest, WORD_BYTES);
            mark(peers, without_domain((struct bytes){rest, size}));
            rest += size;
        }
    }
    return true;
}
