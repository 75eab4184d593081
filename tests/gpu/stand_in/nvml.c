/* A stand-in for libnvidia-ml.so.1, with which a worker finds GPUs. Like the real one, it ignores CUDA_VISIBLE_DEVICES. */
#include "gpus.h"

enum { SUCCESS = 0, NOT_FOUND = 6 };

typedef struct {
  unsigned version;
  unsigned long long total, reserved, free, used;
} Memory;

static Device devices[DEVICES_MAX];
static int count;

static int find(int number, int slice, Device **found) {
  for (int i = 0; i < count; i++) {
    if (devices[i].number == number && devices[i].slice == slice) {
      *found = &devices[i];
      return SUCCESS;
    }
  }
  return NOT_FOUND;
}

int nvmlInit_v2(void) {
  count = list_devices(devices);
  return SUCCESS;
}

int nvmlShutdown(void) { return SUCCESS; }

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
  snprintf(text, length, "%s", device->uuid);
  return SUCCESS;
}

int nvmlDeviceGetMemoryInfo_v2(Device *, Memory *memory) {
  memory->total = memory_bytes();
  return SUCCESS;
}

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
