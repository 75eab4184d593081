/* In LD_PRELOAD, this counts the writes, syncs and renames below the folder STAND_IN_FOLDER. At the one with the number
 * STAND_IN_KILL_AT, the process is killed. From the one with the number STAND_IN_FULL_AT on, the disk is full. */
#define _GNU_SOURCE
#include <dlfcn.h>
#include <errno.h>
#include <limits.h>
#include <signal.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

#define REAL(name) ((__typeof__(&name))dlsym(RTLD_NEXT, #name))

static int number_in(const char *variable) { return getenv(variable) ? atoi(getenv(variable)) : INT_MAX; }

static int fails(const char *path) {
  static _Atomic int count;
  const char *folder = getenv("STAND_IN_FOLDER");
  size_t length = strlen(folder);
  if (strncmp(path, folder, length) != 0 || (path[length] != '/' && path[length] != '\0')) return 0;

  int number = ++count;
  if (number == number_in("STAND_IN_KILL_AT")) raise(SIGKILL);
  if (number < number_in("STAND_IN_FULL_AT")) return 0;
  errno = ENOSPC;
  return 1;
}

static int file_fails(int descriptor) {
  char link[32], path[PATH_MAX] = "";
  snprintf(link, sizeof link, "/proc/self/fd/%d", descriptor);
  return readlink(link, path, sizeof path - 1) > 0 && fails(path);
}

ssize_t write(int descriptor, const void *bytes, size_t count) {
  return file_fails(descriptor) ? -1 : REAL(write)(descriptor, bytes, count);
}

ssize_t pwrite64(int descriptor, const void *bytes, size_t count, off64_t offset) {
  return file_fails(descriptor) ? -1 : REAL(pwrite64)(descriptor, bytes, count, offset);
}

int ftruncate64(int descriptor, off64_t length) { return file_fails(descriptor) ? -1 : REAL(ftruncate64)(descriptor, length); }

int fsync(int descriptor) { return file_fails(descriptor) ? -1 : REAL(fsync)(descriptor); }

int fdatasync(int descriptor) { return file_fails(descriptor) ? -1 : REAL(fdatasync)(descriptor); }

int rename(const char *from, const char *to) { return fails(to) ? -1 : REAL(rename)(from, to); }
