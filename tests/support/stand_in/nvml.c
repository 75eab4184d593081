/* A stand-in for libnvidia-ml.so.1, with which a worker finds GPUs. Like the real one, it ignores CUDA_VISIBLE_DEVICES.
 *
 * Files in the folder STAND_IN_FAULTS play faults as long as they exist:
 *
 *   driver.mismatch  the library does not start
 *   GPU-1a.lost      this GPU has fallen off the bus
 *   GPU-1a.damaged   it has damaged memory, and waits for a reset
 *   GPU-1a.pending   it waits for a reset to remap a row
 *   GPU-1a.failed    it could not remap a row
 *   GPU-1a.ecc       it has had an uncorrected error since its last reset. All GPUs have had other errors
 *   GPU-1a.unified   it has no memory of its own
 *   GPU-1a.hangs     questions about its memory do not return
 *   GPU-1a.closed    this process may not open it
 *   GPU-1a.used      a process fills it. The file may have the id of that process
 *   GPU-1a.foreign   the machine's first process computes on it, with little memory
 *   GPU-1a.load      its load in percent. Without this file, the load is unknown, as for a MIG slice
 *
 * Real UUIDs differ between machines. So with STAND_IN_MACHINE=node1, this GPU reports the UUID GPU-1a-of-node1.
 *
 * If the file `calls` exists there, it gets L when the library is loaded, and ( and ) when a session begins and ends. */
#include <fcntl.h>
#include <unistd.h>

#include "gpus.h"

enum { SUCCESS = 0, NOT_SUPPORTED = 3, NO_PERMISSION = 4, NOT_FOUND = 6, TOO_SMALL = 7, GPU_IS_LOST = 15, VERSION_MISMATCH = 18 };

typedef struct {
  unsigned pid;
  unsigned long long used;
  unsigned instance, part;
} Process;

typedef struct {
  unsigned version;
  unsigned long long total, reserved, free, used;
} Memory;

typedef struct {
  unsigned id, scope;
  long long time, latency;
  int type, result;
  unsigned long long value;
} Field;

static Device devices[DEVICES_MAX];
static int count;

/* The number in the file of a fault, 0 if it has none, and -1 without the file. */
static int fault(const char *subject, const char *kind) {
  const char *folder = getenv("STAND_IN_FAULTS");
  char path[4096];
  if (!folder || snprintf(path, sizeof path, "%s/%s.%s", folder, subject, kind) < 0) return -1;
  FILE *file = fopen(path, "r");
  if (!file) return -1;
  int number;
  if (fscanf(file, "%d", &number) != 1) number = 0;
  fclose(file);
  return number;
}

static int has(const Device *device, const char *kind) { return fault(device->uuid, kind) >= 0; }

static unsigned long long used_bytes(const Device *device) {
  return has(device, "used") ? memory_bytes() / 8 * 7 : has(device, "foreign") ? memory_bytes() / 16 : 0;
}

static int find(int number, int slice, Device **found) {
  for (int i = 0; i < count; i++) {
    if (devices[i].number == number && devices[i].slice == slice) {
      *found = &devices[i];
      return has(*found, "lost") ? GPU_IS_LOST : has(*found, "closed") ? NO_PERMISSION : SUCCESS;
    }
  }
  return NOT_FOUND;
}

static void record(char call) {
  const char *folder = getenv("STAND_IN_FAULTS");
  char path[4096];
  if (!folder || snprintf(path, sizeof path, "%s/calls", folder) < 0) return;
  int file = open(path, O_WRONLY | O_APPEND | O_CLOEXEC);
  if (file >= 0 && write(file, &call, 1) >= 0) close(file);
}

__attribute__((constructor)) static void on_load(void) { record('L'); }

int nvmlInit_v2(void) {
  record('(');
  count = list_devices(devices);
  return fault("driver", "mismatch") >= 0 ? VERSION_MISMATCH : SUCCESS;
}

int nvmlShutdown(void) {
  record(')');
  return SUCCESS;
}

int nvmlSystemGetDriverVersion(char *text, unsigned length) {
  snprintf(text, length, "570.1");
  return SUCCESS;
}

int nvmlDeviceGetCount_v2(unsigned *gpus) {
  *gpus = count ? (unsigned)devices[count - 1].number + 1 : 0;
  return SUCCESS;
}

int nvmlDeviceGetHandleByIndex_v2(unsigned number, Device **device) { return find((int)number, WHOLE, device); }

int nvmlDeviceGetName(Device *device, char *text, unsigned length) {
  write_name(device, text, length);
  return SUCCESS;
}

int nvmlDeviceGetUUID(Device *device, char *text, unsigned length) {
  const char *machine = getenv("STAND_IN_MACHINE");
  snprintf(text, length, "%s%s%s", device->uuid, machine ? "-of-" : "", machine ? machine : "");
  return SUCCESS;
}

int nvmlDeviceGetMemoryInfo_v2(Device *device, Memory *memory) {
  while (has(device, "hangs")) usleep(50000);
  if (has(device, "unified")) return NOT_SUPPORTED;
  memory->total = memory_bytes();
  memory->used = used_bytes(device);
  return SUCCESS;
}

int nvmlDeviceGetComputeRunningProcesses_v3(Device *device, unsigned *length, Process *list) {
  int pid = has(device, "foreign") ? 1 : fault(device->uuid, "used");
  unsigned room = *length;
  *length = pid > 0;
  if (*length > room) return TOO_SMALL;
  if (*length) list[0] = (Process){(unsigned)pid, used_bytes(device), ~0u, ~0u};
  return SUCCESS;
}

int nvmlDeviceGetRetiredPagesPendingStatus(Device *device, unsigned *is_pending) {
  *is_pending = (unsigned)has(device, "damaged");
  return SUCCESS;
}

int nvmlDeviceGetFieldValues(Device *device, int length, Field *fields) {
  enum { UNSIGNED = 1, REMAPPING_PENDING = 144, REMAPPING_FAILED = 145 };
  for (Field *field = fields; field < fields + length; field++) {
    field->type = UNSIGNED;
    field->result = field->id == REMAPPING_PENDING || field->id == REMAPPING_FAILED ? SUCCESS : NOT_SUPPORTED;
    field->value = (unsigned)has(device, field->id == REMAPPING_PENDING ? "pending" : "failed");
  }
  return SUCCESS;
}

int nvmlDeviceGetTotalEccErrors(Device *device, int is_uncorrected, int is_of_lifetime, unsigned long long *errors) {
  *errors = !is_uncorrected || is_of_lifetime || has(device, "ecc");
  return SUCCESS;
}

int nvmlDeviceGetUtilizationRates(Device *device, unsigned rates[2]) {
  int load = fault(device->uuid, "load");
  rates[0] = rates[1] = (unsigned)load;
  return load < 0 ? NOT_SUPPORTED : SUCCESS;
}

#ifdef PCI_BUS
typedef struct {
  char old_name[16];
  unsigned domain, bus, device, ids[2];
  char name[32];
} Pci;

int nvmlDeviceGetPciInfo_v3(Device *device, Pci *pci) {
  *pci = (Pci){.bus = PCI_BUS, .device = (unsigned)device->number};
  return SUCCESS;
}
#endif

int nvmlDeviceGetMigMode(Device *device, unsigned *current, unsigned *pending) {
  *current = *pending = device->slices != WHOLE;
  return SUCCESS;
}

int nvmlDeviceGetMaxMigDeviceCount(Device *, unsigned *slices) {
  *slices = 7;
  return SUCCESS;
}

int nvmlDeviceGetMigDeviceHandleByIndex(Device *device, unsigned slice, Device **found) {
  return find(device->number, (int)slice, found);
}
