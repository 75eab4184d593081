/* Preloaded into programs for ARM under qemu-user. When they start another one, such as an executor, it runs under qemu too. The kernel
 * would do that only with a handler in binfmt_misc, which changes the whole machine. Rust's library calls the two functions below. */
#define _GNU_SOURCE
#include <dlfcn.h>
#include <elf.h>
#include <fcntl.h>
#include <limits.h>
#include <spawn.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

enum { ARGUMENTS_MAX = 256 };

typedef struct {
  const char *file;
  char *const *arguments;
  char path[PATH_MAX], *for_qemu[ARGUMENTS_MAX];
} Start;

/* Programs of this machine cannot load this library. qemu sets the variable again for each program that it runs. */
__attribute__((constructor)) static void hide(void) { unsetenv("LD_PRELOAD"); }

static int is_for_arm(const char *file) {
  Elf64_Ehdr header = {0};
  int opened = open(file, O_RDONLY | O_CLOEXEC);
  if (opened < 0) return 0;
  ssize_t length = read(opened, &header, sizeof header);
  close(opened);
  return length == sizeof header && !memcmp(header.e_ident, ELFMAG, SELFMAG) && header.e_machine == EM_AARCH64;
}

/* Allocates nothing, because it may run after a fork. */
static void redirect(Start *start) {
  char *file = (char *)start->file;
  /* For the new process, this link would mean qemu itself. */
  if (!strcmp(file, "/proc/self/exe") && readlink(file, start->path, sizeof start->path - 1) > 0) file = start->path;
  if (!is_for_arm(file)) return;
  char *first[] = {"qemu-aarch64", "-0", start->arguments[0], file};
  memcpy(start->for_qemu, first, sizeof first);
  for (int i = 1; start->arguments[i] && i + 4 < ARGUMENTS_MAX; i++) start->for_qemu[i + 3] = start->arguments[i];
  start->file = first[0];
  start->arguments = start->for_qemu;
}

int execvp(const char *file, char *const arguments[]) {
  Start start = {.file = file, .arguments = arguments};
  redirect(&start);
  return execvpe(start.file, start.arguments, environ);
}

int posix_spawnp(pid_t *process, const char *file, const posix_spawn_file_actions_t *actions, const posix_spawnattr_t *attributes,
                 char *const arguments[], char *const variables[]) {
  Start start = {.file = file, .arguments = arguments};
  redirect(&start);
  __typeof__(posix_spawnp) *next = dlsym(RTLD_NEXT, "posix_spawnp");
  return next(process, start.file, actions, attributes, start.arguments, variables);
}
