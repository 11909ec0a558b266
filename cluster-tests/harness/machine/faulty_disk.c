/* Library for LD_PRELOAD that delays or fails disk writes while a file with the name of the fault exists in the working
 * directory. See faulty_disk.rs. */

#define _GNU_SOURCE
#include <errno.h>
#include <sys/syscall.h>
#include <unistd.h>

static int is_active(const char *fault) {
    int saved = errno;
    int exists = access(fault, F_OK) == 0;
    errno = saved;
    return exists;
}

static int fail(int error) {
    errno = error;
    return -1;
}

static int synchronize(long call, int file) {
    if (is_active("slow-fsyncs")) sleep(1);
    while (is_active("hanging-fsyncs")) usleep(100000);
    return is_active("failing-fsyncs") ? fail(EIO) : syscall(call, file);
}

int fsync(int file) { return synchronize(SYS_fsync, file); }

int fdatasync(int file) { return synchronize(SYS_fdatasync, file); }

/* The database writes with this function. Logs and sockets use others, and keep working. */
ssize_t pwrite64(int file, const void *bytes, size_t count, off64_t offset) {
    return is_active("failing-writes") ? fail(ENOSPC) : syscall(SYS_pwrite64, file, bytes, count, offset);
}
