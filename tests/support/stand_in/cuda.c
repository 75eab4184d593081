/* A stand-in for NVIDIA's driver library libcuda.so.1. It computes nothing: memory has only addresses, and reading it gives zeros.
 *
 * In the folder STAND_IN_FOLDER, it saves each kernel as HASH.ptx, and each process writes its calls to PID.calls. STAND_IN_DRIVER is the
 * driver's version of CUDA, and STAND_IN_USED_MIB the memory that other processes have taken. The calls include the parameters of each
 * launch and the bytes of small copies, which have the shapes of the tensors. */
#define _GNU_SOURCE
#include <cuda.h>
#include <dlfcn.h>
#include <fcntl.h>
#include <pthread.h>
#include <stdarg.h>
#include <stdatomic.h>
#include <stdint.h>
#include <unistd.h>

#include "gpus.h"

/* The GPUs that this process sees, by their number in CUDA. */
static Device visible[DEVICES_MAX];
static int visible_count;
static int calls = -1;
static atomic_ullong used, allocations, streams, launches;
/* The address of an allocation has its number in the upper bits. */
enum { ALLOCATIONS_MAX = 1 << 20, ADDRESS_BITS = 40 };
static size_t sizes[ALLOCATIONS_MAX];

static void record(const char *format, ...) {
  char *line;
  va_list arguments;
  va_start(arguments, format);
  int length = vasprintf(&line, format, arguments);
  va_end(arguments);
  if (length < 0 || write(calls, line, (size_t)length) != length) abort();
  free(line);
}

/* Writes two digits for each byte, and returns their end. */
static char *write_hex(char *text, const unsigned char *bytes, size_t count) {
  for (size_t i = 0; i < count; i++) {
    *text++ = "0123456789abcdef"[bytes[i] >> 4];
    *text++ = "0123456789abcdef"[bytes[i] & 15];
  }
  *text = 0;
  return text;
}

static int is_faster(const void *one, const void *other) {
  const Device *a = one, *b = other;
  return a->capability != b->capability ? b->capability - a->capability : strcmp(a->uuid, b->uuid);
}

/* As in CUDA: the fastest GPU has number 0, CUDA_VISIBLE_DEVICES selects and renumbers, and a process gets at most one MIG slice. */
static void start(void) {
  char path[4096];
  snprintf(path, sizeof path, "%s/%d.calls", getenv("STAND_IN_FOLDER"), getpid());
  calls = open(path, O_WRONLY | O_CREAT | O_APPEND | O_CLOEXEC, 0600);
  used = (unsigned long long)setting("STAND_IN_USED_MIB", 0) << 20;

  Device all[DEVICES_MAX];
  int listed = list_devices(all), count = 0;
  for (int i = 0; i < listed; i++) {
    if (all[i].slices == WHOLE || all[i].slice != WHOLE) all[count++] = all[i];
  }
  if (!getenv("CUDA_DEVICE_ORDER")) qsort(all, (size_t)count, sizeof *all, is_faster);
  const char *selected = getenv("CUDA_VISIBLE_DEVICES");
  if (!selected) memcpy(visible, all, (size_t)(visible_count = count) * sizeof *all);
  char *names = strdup(selected ? selected : ""), *rest = names;
  for (char *name; (name = strsep(&rest, ",")) && *name;) {
    for (int i = 0; i < count; i++) {
      int is_number = name[0] >= '0' && name[0] <= '9';
      if (is_number ? atoi(name) == i : !strcmp(name, all[i].uuid)) visible[visible_count++] = all[i];
    }
  }
  free(names);
  if (visible_count && visible[0].slice != WHOLE) visible_count = 1;
}

/* Devices */

CUresult cuInit(unsigned) {
  static pthread_once_t once = PTHREAD_ONCE_INIT;
  pthread_once(&once, start);
  return visible_count ? CUDA_SUCCESS : CUDA_ERROR_NO_DEVICE;
}

CUresult cuGetErrorName(CUresult, const char **text) { return *text = "CUDA_ERROR", CUDA_SUCCESS; }
CUresult cuGetErrorString(CUresult, const char **text) { return *text = "error of the stand-in", CUDA_SUCCESS; }
CUresult cuDriverGetVersion(int *version) { return *version = (int)setting("STAND_IN_DRIVER", 13000), CUDA_SUCCESS; }
CUresult cuDeviceGetCount(int *count) { return *count = visible_count, CUDA_SUCCESS; }
CUresult cuDeviceGetPCIBusId(char *, int, CUdevice) { return CUDA_ERROR_NOT_SUPPORTED; }
CUresult cuDeviceTotalMem(size_t *bytes, CUdevice) { return *bytes = memory_bytes(), CUDA_SUCCESS; }
CUresult cuCtxSetCurrent(CUcontext) { return CUDA_SUCCESS; }

CUresult cuDeviceGet(CUdevice *device, int number) {
  *device = number;
  return number < visible_count ? CUDA_SUCCESS : CUDA_ERROR_INVALID_DEVICE;
}

CUresult cuDeviceGetName(char *text, int length, CUdevice device) {
  write_name(&visible[device], text, (size_t)length);
  return CUDA_SUCCESS;
}

/* The limits of a T4, an A100, an RTX 4090, an H100 and an RTX 5090. They decide which kernels are generated. */
static int shared_bytes_max(int capability) { return (capability < 80 ? 64 : capability == 80 ? 163 : capability == 90 ? 227 : 99) << 10; }
static int multiprocessors(int capability) {
  return capability < 80 ? 40 : capability == 80 ? 108 : capability < 90 ? 128 : capability == 90 ? 132 : 170;
}

CUresult cuDeviceGetAttribute(int *value, CUdevice_attribute attribute, CUdevice device) {
  int capability = visible[device].capability;
  const int known[][2] = {
      {CU_DEVICE_ATTRIBUTE_COMPUTE_CAPABILITY_MAJOR, capability / 10},
      {CU_DEVICE_ATTRIBUTE_COMPUTE_CAPABILITY_MINOR, capability % 10},
      {CU_DEVICE_ATTRIBUTE_MAX_SHARED_MEMORY_PER_BLOCK_OPTIN, shared_bytes_max(capability)},
      {CU_DEVICE_ATTRIBUTE_MULTIPROCESSOR_COUNT, multiprocessors(capability)},
      {CU_DEVICE_ATTRIBUTE_WARP_SIZE, 32},
      {CU_DEVICE_ATTRIBUTE_MAX_THREADS_PER_BLOCK, 1024},
      {CU_DEVICE_ATTRIBUTE_MAX_BLOCK_DIM_X, 1024},
      {CU_DEVICE_ATTRIBUTE_MAX_BLOCK_DIM_Y, 1024},
      {CU_DEVICE_ATTRIBUTE_MAX_BLOCK_DIM_Z, 64},
      {CU_DEVICE_ATTRIBUTE_MAX_GRID_DIM_X, INT32_MAX},
      {CU_DEVICE_ATTRIBUTE_MAX_GRID_DIM_Y, UINT16_MAX},
      {CU_DEVICE_ATTRIBUTE_MAX_GRID_DIM_Z, UINT16_MAX},
  };
  for (size_t i = 0; i < sizeof known / sizeof *known; i++) {
    if (known[i][0] == (int)attribute) return *value = known[i][1], CUDA_SUCCESS;
  }
  return CUDA_ERROR_INVALID_VALUE;
}

static const Device *opened;

CUresult cuDevicePrimaryCtxRetain(CUcontext *context, CUdevice device) {
  if (used >= memory_bytes()) return CUDA_ERROR_OUT_OF_MEMORY;
  *context = (CUcontext)(opened = &visible[device]);
  record("open %s\n", opened->uuid);
  return CUDA_SUCCESS;
}

/* Streams and events. An event is the number of launches before it. */

CUresult cuStreamCreate(CUstream *stream, unsigned) { return *stream = (CUstream)(uintptr_t)++streams, CUDA_SUCCESS; }
CUresult cuStreamDestroy(CUstream) { return CUDA_SUCCESS; }
CUresult cuStreamWaitEvent(CUstream, CUevent, unsigned) { return CUDA_SUCCESS; }
CUresult cuEventCreate(CUevent *event, unsigned) { return *event = calloc(1, sizeof(uint64_t)), CUDA_SUCCESS; }
CUresult cuEventRecord(CUevent event, CUstream) { return *(uint64_t *)event = launches, CUDA_SUCCESS; }
CUresult cuEventDestroy(CUevent event) { return free(event), CUDA_SUCCESS; }

static atomic_int launching_thread;

/* Records how many later kernels keep the GPU busy during a wait. Waits of threads in the background delay nothing. */
static CUresult wait_for(uint64_t launched) {
  if (gettid() == launching_thread || gettid() == getpid()) record("wait %llu\n", launches - launched);
  return CUDA_SUCCESS;
}

CUresult cuEventSynchronize(CUevent event) { return wait_for(*(uint64_t *)event); }
CUresult cuStreamSynchronize(CUstream) { return wait_for(launches); }

/* Memory */

CUresult cuMemGetInfo(size_t *available, size_t *total) {
  *total = memory_bytes();
  *available = *total - used;
  return CUDA_SUCCESS;
}

CUresult cuMemAlloc(CUdeviceptr *address, size_t bytes) {
  if (used + bytes > memory_bytes()) return CUDA_ERROR_OUT_OF_MEMORY;
  unsigned long long number = ++allocations;
  if (number >= ALLOCATIONS_MAX) abort();
  used += sizes[number] = bytes;
  *address = number << ADDRESS_BITS;
  record("allocate %zu\n", bytes);
  return CUDA_SUCCESS;
}

CUresult cuMemFree(CUdeviceptr address) {
  used -= sizes[address >> ADDRESS_BITS];
  record("free %zu\n", sizes[address >> ADDRESS_BITS]);
  return CUDA_SUCCESS;
}

CUresult cuMemAllocHost(void **address, size_t bytes) {
  return posix_memalign(address, 4096, bytes) ? CUDA_ERROR_OUT_OF_MEMORY : CUDA_SUCCESS;
}

CUresult cuMemFreeHost(void *address) { return free(address), CUDA_SUCCESS; }
CUresult cuMemcpyDtoDAsync(CUdeviceptr, CUdeviceptr, size_t, CUstream) { return CUDA_SUCCESS; }

CUresult cuMemcpyHtoDAsync(CUdeviceptr to, const void *from, size_t bytes, CUstream stream) {
  enum { SMALL = 8192 };
  char content[2 * SMALL + 1] = "-";
  if (from && bytes && bytes <= SMALL) write_hex(content, from, bytes);
  record("upload %zu %zu %llx %s\n", bytes, (size_t)stream, to, content);
  return CUDA_SUCCESS;
}

CUresult cuMemcpyDtoHAsync(void *to, CUdeviceptr, size_t bytes, CUstream stream) {
  memset(to, 0, bytes);
  record("download %zu %zu\n", bytes, (size_t)stream);
  return CUDA_SUCCESS;
}

/* The rows in main memory have no gaps between them. */
CUresult cuMemcpy2DAsync(const CUDA_MEMCPY2D *copy, CUstream stream) {
  size_t bytes = copy->WidthInBytes * copy->Height;
  if (copy->dstMemoryType == CU_MEMORYTYPE_HOST) return cuMemcpyDtoHAsync(copy->dstHost, 0, bytes, stream);
  return cuMemcpyHtoDAsync(0, NULL, bytes, stream);
}

/* Kernels. A module and its function are the same. */

enum { PARAMETERS_MAX = 1024 };

typedef struct {
  size_t hash; /* of the PTX */
  int count;
  size_t sizes[PARAMETERS_MAX]; /* of the parameters; 0 for a pointer */
} Kernel;

/* Each parameter has a line such as ".param .u64 NAME," or ".param .align 4 .b8 NAME[96]". */
static Kernel *describe(const char *ptx, size_t hash) {
  Kernel *kernel = calloc(1, sizeof *kernel);
  kernel->hash = hash;
  const char *line = strstr(ptx, ".entry"), *end = strchr(line, ')');
  while ((line = strstr(line + 1, ".param ")) && line < end) {
    if (kernel->count == PARAMETERS_MAX) abort();
    const char *last = strpbrk(line, "[\n");
    kernel->sizes[kernel->count++] = *last == '[' ? strtoul(last + 1, NULL, 10) : 0;
  }
  return kernel;
}

CUresult cuModuleLoadData(CUmodule *module, const void *ptx) {
  size_t hash = 5381;
  const char *paths = strstr(ptx, "\t.file"); /* those of the headers, at the end */
  for (const char *c = ptx; *c && c != paths; c++) hash = 33 * hash + (size_t)*c;
  *module = (CUmodule)describe(ptx, hash);
  char path[4096];
  snprintf(path, sizeof path, "%s/%zx.ptx", getenv("STAND_IN_FOLDER"), hash);
  FILE *file = fopen(path, "wx");
  if (file) fputs(ptx, file), fclose(file);
  /* A process loads NVRTC when it first compiles a kernel. */
  record("load %zx %s\n", hash, dlopen("libnvrtc.so", RTLD_LAZY | RTLD_NOLOAD) ? "compiled" : "cached");
  return CUDA_SUCCESS;
}

CUresult cuModuleGetFunction(CUfunction *function, CUmodule module, const char *) {
  return *function = (CUfunction)module, CUDA_SUCCESS;
}

CUresult cuFuncSetAttribute(CUfunction, CUfunction_attribute, int) { return CUDA_SUCCESS; }

CUresult cuLaunchKernel(CUfunction function, unsigned grid_x, unsigned grid_y, unsigned grid_z, unsigned block_x, unsigned block_y,
                        unsigned block_z, unsigned shared_bytes, CUstream stream, void **parameters, void **) {
  unsigned threads = block_x * block_y * block_z;
  if (!grid_x || !grid_y || !grid_z || grid_y > UINT16_MAX || grid_z > UINT16_MAX) return CUDA_ERROR_INVALID_VALUE;
  if (!threads || threads > 1024 || block_z > 64) return CUDA_ERROR_INVALID_VALUE;
  if (shared_bytes > (unsigned)shared_bytes_max(opened->capability)) return CUDA_ERROR_INVALID_VALUE;
  launches++;
  launching_thread = gettid();
  const Kernel *kernel = (const Kernel *)function;
  size_t length = 1;
  for (int i = 0; i < kernel->count; i++) length += 18 + 2 * kernel->sizes[i];
  char values[length], *end = values;
  *end = 0;
  for (int i = 0; i < kernel->count; i++) {
    *end++ = ' ';
    if (kernel->sizes[i]) end = write_hex(end, parameters[i], kernel->sizes[i]);
    else end += sprintf(end, "*%llx", *(CUdeviceptr *)parameters[i]);
  }
  record("launch %zx/%ux%ux%u/%u %zu%s\n", kernel->hash, grid_x, grid_y, grid_z, threads, (size_t)stream, values);
  return CUDA_SUCCESS;
}
