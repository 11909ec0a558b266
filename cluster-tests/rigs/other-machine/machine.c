// Preloaded library that simulates a machine with PROCESSORS processors, and without IPv6.
#include <errno.h>
#include <string.h>
#include <sys/socket.h>
#include <sys/syscall.h>
#include <unistd.h>

int sched_getaffinity(pid_t pid, size_t size, unsigned char *set) {
    memset(set, 0, size);
    memset(set, 0xff, size < PROCESSORS / 8 ? size : PROCESSORS / 8);
    return 0;
}

int socket(int domain, int type, int protocol) {
    if (domain == AF_INET6) {
        errno = EAFNOSUPPORT;
        return -1;
    }
    return syscall(SYS_socket, domain, type, protocol);
}
