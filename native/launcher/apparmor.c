/* Leaves AppSwitch's own AppArmor profile, as linux/isolation/apparmor_label.py does. That file gives the reason. */
#include "launcher.h"

#define OWN_LABEL "/proc/thread-self/attr/apparmor/current"
#define NAME "appswitch"

static bool is_own_profile(const char *label)
{
    const char *mode = label + strcspn(label, " /");
    return strcspn(label, " -") == strlen(NAME) && !strncmp(label, NAME, strlen(NAME)) &&
           !strcmp(mode, " (unconfined)\n");
}

void leave_own_profile(void)
{
    char label[128] = "", request[] = "changeprofile unconfined";
    if (read_file(OWN_LABEL, label, sizeof label) > 0 && is_own_profile(label))
        write_file(OWN_LABEL, 0, (struct bytes){.data = request, .size = strlen(request)});
}
