/* Keeps a static program from loading code. It is linked with `--wrap=__libc_dlopen_mode`.
 *
 * Static glibc still loads the NSS modules that /etc/nsswitch.conf lists for hosts, users and groups. A module brings the
 * machine's own C library into the process, which crashes unless it has the version of the build. glibc opens all modules
 * with this function, and skips one that fails to open. The sources `files` and `dns` are built in since glibc 2.34. */

#include <features.h>

#if !__GLIBC_PREREQ(2, 34)
#error "the packages need glibc 2.34 or later, which resolves names without modules"
#endif

void *__wrap___libc_dlopen_mode(const char *name, int mode)
{
    return 0;
}
