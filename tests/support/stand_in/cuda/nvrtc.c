// Wraps NVRTC, so that the emulator can check accesses against each tensor, although cubecl keeps
// many tensors in one allocation.
//
// cubecl gives a kernel the length of each buffer in the last parameter. The wrapper adds a table
// to the source that says where those lengths are: BufferTable of ptx/kernel.h. The code of the
// kernel stays the same.
#define _GNU_SOURCE
#include <dlfcn.h>
#include <nvrtc.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

static const char SOURCE_WITH_TABLE[] =
    "%s\n"
    "template <class T> struct stand_in_element { enum { size = 0 }; };\n"
    "template <class T> struct stand_in_element<T *> { enum { size = sizeof(T) }; };\n"
    "template <class... P>\n"
    "__device__ constexpr array<unsigned, 3 + sizeof...(P)> stand_in_describe(void (*)(P...)) {\n"
    "  return {{sizeof(info_st) - sizeof(info_st::static_meta), sizeof(*info_st::static_meta),\n"
    "           %d, stand_in_element<P>::size...}};\n"
    "}\n"
    "__device__ auto stand_in_buffers = stand_in_describe(decltype(&%s)());\n";

// Returns NULL for a kernel that gets no lengths from cubecl.
static char *add_table(const char *source) {
  const char *declaration = strstr(source, "__launch_bounds__(");
  if (!declaration || !strstr(source, " static_meta[")) return NULL;
  char kernel[4096];
  if (sscanf(declaration, "__launch_bounds__(%*d) %4095[^(]", kernel) != 1) return NULL;
  // After the buffers come the shapes, if the kernel needs any, and the lengths.
  int other_parameters = strstr(declaration, " dynamic_meta") ? 2 : 1;
  char *extended;
  if (asprintf(&extended, SOURCE_WITH_TABLE, source, other_parameters, kernel) < 0) abort();
  return extended;
}

nvrtcResult nvrtcCreateProgram(nvrtcProgram *program, const char *source, const char *name,
                               int count, const char *const *headers, const char *const *names) {
  __typeof__(nvrtcCreateProgram) *create = dlsym(RTLD_NEXT, "nvrtcCreateProgram");
  char *extended = add_table(source);
  nvrtcResult result = create(program, extended ? extended : source, name, count, headers, names);
  free(extended);
  return result;
}
