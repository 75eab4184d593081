/* In LD_PRELOAD, this makes a local disk as unhelpful as the file systems of clusters: no file has blocks, and locks
 * need the access modes that NFS 4 demands. With STAND_IN_GRANTS_LOCKS, the locks of other processes are not seen. */
#define _GNU_SOURCE
#include <dlfcn.h>
#include <errno.h>
#include <fcntl.h>
#include <stdlib.h>
#include <sys/file.h>
#include <sys/stat.h>

#define REAL(name) ((__typeof__(&name))dlsym(RTLD_NEXT, #name))

int statx(int base, const char *name, int flags, unsigned wanted, struct statx *result) {
  int status = REAL(statx)(base, name, flags, wanted, result);
  if (status == 0) result->stx_blocks = 0;
  return status;
}

int flock(int descriptor, int operation) {
  struct stat file;
  int refused = operation & LOCK_EX ? O_RDONLY : operation & LOCK_SH ? O_WRONLY : -1;
  if (fstat(descriptor, &file) == 0 && !S_ISDIR(file.st_mode) && (fcntl(descriptor, F_GETFL) & O_ACCMODE) == refused) {
    errno = EBADF;
    return -1;
  }
  return getenv("STAND_IN_GRANTS_LOCKS") ? 0 : REAL(flock)(descriptor, operation);
}
