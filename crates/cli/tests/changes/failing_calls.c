// Preloaded into a test: counts the calls that open or change files, in all threads. The call with the number
// FAIL_AT fails with FAIL_ERRNO, and that with the number KILL_AT ends the process.
// While the file HANG_WHILE exists, each sync of a journal hangs. While SLOW_WHILE exists, it takes SLOW_MS longer.
#define _GNU_SOURCE
#include <dlfcn.h>
#include <errno.h>
#include <stdatomic.h>
#include <stdlib.h>
#include <sys/types.h>

int dprintf(int, const char *, ...);
int access(const char *, int);
int usleep(unsigned);

static atomic_int calls;

static int setting(const char *name) { return getenv(name) ? atoi(getenv(name)) : 0; }

static int exists(const char *name) { return getenv(name) && access(getenv(name), 0) == 0; }

static int fails(const char *name) {
  int number = ++calls;
  if (number == setting("KILL_AT")) {
    dprintf(2, "killed at %s\n", name);
    _Exit(0);
  }
  if (number != setting("FAIL_AT")) return 0;
  dprintf(2, "failed %s\n", name);
  errno = setting("FAIL_ERRNO");
  return 1;
}

#define WRAP(type, name, parameters, arguments, counts)            \
  type name parameters {                                           \
    if (counts && fails(#name)) return -1;                         \
    return ((type(*) parameters)dlsym(RTLD_NEXT, #name))arguments; \
  }

WRAP(int, open64, (const char *path, int flags, int mode), (path, flags, mode), 1)
WRAP(int, mkdir, (const char *path, int mode), (path, mode), 1)
WRAP(int, rename, (const char *from, const char *to), (from, to), 1)
WRAP(int, unlink, (const char *path), (path), 1)
WRAP(int, fsync, (int file), (file), 1)
WRAP(ssize_t, write, (int file, const void *bytes, size_t count), (file, bytes, count), file > 2)
WRAP(ssize_t, pwrite64, (int file, const void *bytes, size_t count, off64_t at), (file, bytes, count, at), 1)

int fdatasync(int file) {
  while (exists("HANG_WHILE")) usleep(10000);
  if (exists("SLOW_WHILE")) usleep(1000 * setting("SLOW_MS"));
  return ((int (*)(int))dlsym(RTLD_NEXT, "fdatasync"))(file);
}
