/* Preloaded, this makes the folder STAND_IN_NFS and all below it report the type of NFS. Nothing else about them changes. */
#define _GNU_SOURCE
#include <linux/magic.h>
#include <stdlib.h>
#include <string.h>
#include <sys/statfs.h>
#include <sys/syscall.h>
#include <unistd.h>

static int describe(const char *path, void *description) {
  if (syscall(SYS_statfs, path, description)) return -1;
  char *full = realpath(path, NULL), *folder = getenv("STAND_IN_NFS");
  if (full && !strncmp(full, folder, strlen(folder))) ((struct statfs *)description)->f_type = NFS_SUPER_MAGIC;
  free(full);
  return 0;
}

int statfs(const char *path, struct statfs *description) { return describe(path, description); }
int statfs64(const char *path, struct statfs64 *description) { return describe(path, description); }
