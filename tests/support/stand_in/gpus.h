/* The GPUs that the stand-ins for NVIDIA's libraries pretend to have.
 *
 * STAND_IN_GPUS lists their compute capabilities in the order of nvidia-smi, such as "75,90". "80/2" is a GPU in MIG mode with two slices.
 * GPU 1 has the UUID "GPU-1a", and its slice 0 "MIG-1a0". STAND_IN_MIB is the memory of each. */
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

enum { DEVICES_MAX = 64, WHOLE = -1 };

typedef struct {
  int number;     /* of the GPU */
  int slice;      /* or WHOLE */
  int slices;     /* in MIG mode; otherwise WHOLE */
  int capability;
  char uuid[32];
} Device;

static long setting(const char *name, long otherwise) {
  const char *text = getenv(name);
  return text ? strtol(text, NULL, 10) : otherwise;
}

static unsigned long long memory_bytes(void) { return (unsigned long long)setting("STAND_IN_MIB", 16384) << 20; }

/* Lists each GPU, followed by its slices. Returns the length of the list. */
static int list_devices(Device *devices) {
  int count = 0;
  char *rest = getenv("STAND_IN_GPUS");
  for (int number = 0; rest && *rest; number++) {
    Device device = {.number = number, .slice = WHOLE, .slices = WHOLE};
    device.capability = (int)strtol(rest, &rest, 10);
    if (*rest == '/') device.slices = (int)strtol(rest + 1, &rest, 10);
    if (*rest == ',') rest++;
    snprintf(device.uuid, sizeof device.uuid, "GPU-%da", number);
    devices[count++] = device;
    for (device.slice = 0; device.slice < device.slices; device.slice++) {
      snprintf(device.uuid, sizeof device.uuid, "MIG-%da%d", number, device.slice);
      devices[count++] = device;
    }
  }
  return count;
}

static void write_name(const Device *device, char *text, size_t length) {
  snprintf(text, length, "Stand-in %d%s", device->capability, device->slice == WHOLE ? "" : " MIG");
}
