// The calls about devices and contexts.
#include <algorithm>
#include <optional>
#include <sstream>

#include "../../gpus.h"
#include "driver/driver.h"
#include "ptx/kernel.h"

namespace {

// The GPUs that this process sees, by their number in CUDA.
auto &visible = *new std::vector<Device>;
const Device *opened = nullptr;
bool is_initialized = false;

bool is_faster(const Device &one, const Device &other) {
  if (one.capability != other.capability) return one.capability > other.capability;
  return strcmp(one.uuid, other.uuid) < 0;
}

// As in CUDA, the fastest GPU comes first, and a GPU in MIG mode only appears as its slices.
std::vector<Device> usable_devices() {
  std::vector<Device> devices(DEVICES_MAX);
  devices.resize(list_devices(devices.data()));
  std::erase_if(devices, [](const Device &device) {
    return device.slices != WHOLE && device.slice == WHOLE;
  });
  if (!getenv("CUDA_DEVICE_ORDER")) std::ranges::sort(devices, is_faster);
  return devices;
}

// `list` has numbers or UUIDs, with commas between them.
std::vector<Device> select_devices(const std::vector<Device> &devices, const char *list) {
  std::vector<Device> selected;
  std::istringstream names(list);
  std::string name;
  while (getline(names, name, ',') && !name.empty()) {
    for (size_t i = 0; i < devices.size(); i++) {
      if (name == std::to_string(i) || name == devices[i].uuid) selected.push_back(devices[i]);
    }
  }
  return selected;
}

void initialize() {
  open_records();
  visible = usable_devices();
  const char *list = getenv("CUDA_VISIBLE_DEVICES");
  if (list) visible = select_devices(visible, list);
  // A process gets at most one MIG slice.
  if (!visible.empty() && visible.front().slice != WHOLE) visible.resize(1);
  is_initialized = true;
}

bool exists(CUdevice device) {
  return size_t(device) < visible.size();
}

// These limits decide which kernels cubecl generates.
struct Hardware {
  int shared_kib;
  int multiprocessors;
};

Hardware hardware(int capability) {
  if (capability < 80) return {.shared_kib = 64, .multiprocessors = 40};     // T4
  if (capability == 80) return {.shared_kib = 163, .multiprocessors = 108};  // A100
  if (capability < 90) return {.shared_kib = 99, .multiprocessors = 128};    // RTX 4090
  if (capability == 90) return {.shared_kib = 227, .multiprocessors = 132};  // H100
  return {.shared_kib = 99, .multiprocessors = 170};                         // RTX 5090
}

std::optional<int> attribute_of(const Device &device, CUdevice_attribute attribute) {
  switch (attribute) {
    case CU_DEVICE_ATTRIBUTE_COMPUTE_CAPABILITY_MAJOR:
      return device.capability / 10;
    case CU_DEVICE_ATTRIBUTE_COMPUTE_CAPABILITY_MINOR:
      return device.capability % 10;
    case CU_DEVICE_ATTRIBUTE_MAX_SHARED_MEMORY_PER_BLOCK_OPTIN:
      return hardware(device.capability).shared_kib << 10;
    case CU_DEVICE_ATTRIBUTE_MULTIPROCESSOR_COUNT:
      return hardware(device.capability).multiprocessors;
    case CU_DEVICE_ATTRIBUTE_WARP_SIZE:
      return WARP;
    case CU_DEVICE_ATTRIBUTE_MAX_THREADS_PER_BLOCK:
    case CU_DEVICE_ATTRIBUTE_MAX_BLOCK_DIM_X:
    case CU_DEVICE_ATTRIBUTE_MAX_BLOCK_DIM_Y:
      return THREADS_MAX;
    case CU_DEVICE_ATTRIBUTE_MAX_BLOCK_DIM_Z:
      return 64;
    case CU_DEVICE_ATTRIBUTE_MAX_GRID_DIM_X:
      return INT32_MAX;
    case CU_DEVICE_ATTRIBUTE_MAX_GRID_DIM_Y:
    case CU_DEVICE_ATTRIBUTE_MAX_GRID_DIM_Z:
      return UINT16_MAX;
    default:
      return std::nullopt;
  }
}

}  // namespace

u64 device_limit(CUdevice_attribute attribute) {
  if (!opened) fail(CUDA_ERROR_INVALID_CONTEXT, "no device is open");
  return attribute_of(*opened, attribute).value();
}

u64 total_bytes() {
  return memory_bytes();
}

CUresult cuInit(unsigned) {
  return call([] {
    if (!is_initialized) initialize();
    if (visible.empty()) fail(CUDA_ERROR_NO_DEVICE, "no GPU is visible");
  });
}

CUresult cuDriverGetVersion(int *version) {
  *version = setting("STAND_IN_DRIVER", 13000);
  return CUDA_SUCCESS;
}

CUresult cuDeviceGetCount(int *count) {
  *count = visible.size();
  return CUDA_SUCCESS;
}

CUresult cuDeviceGet(CUdevice *device, int number) {
  *device = number;
  return exists(number) ? CUDA_SUCCESS : CUDA_ERROR_INVALID_DEVICE;
}

CUresult cuDeviceGetName(char *text, int length, CUdevice device) {
  if (!exists(device)) return CUDA_ERROR_INVALID_DEVICE;
  write_name(&visible[device], text, length);
  return CUDA_SUCCESS;
}

CUresult cuDeviceGetPCIBusId(char *, int, CUdevice) {
  return CUDA_ERROR_NOT_SUPPORTED;
}

CUresult cuDeviceTotalMem(size_t *bytes, CUdevice) {
  *bytes = total_bytes();
  return CUDA_SUCCESS;
}

CUresult cuDeviceGetAttribute(int *value, CUdevice_attribute attribute, CUdevice device) {
  if (!exists(device)) return CUDA_ERROR_INVALID_DEVICE;
  std::optional<int> known = attribute_of(visible[device], attribute);
  if (!known) return CUDA_ERROR_INVALID_VALUE;
  *value = *known;
  return CUDA_SUCCESS;
}

CUresult cuDevicePrimaryCtxRetain(CUcontext *context, CUdevice device) {
  if (!exists(device)) return CUDA_ERROR_INVALID_DEVICE;
  return call([&] {
    if (available_bytes() == 0) fail(CUDA_ERROR_OUT_OF_MEMORY, "the GPU is full");
    opened = &visible[device];
    *context = reinterpret_cast<CUcontext>(&visible[device]);
    record(formatted("open %s", opened->uuid));
  });
}

CUresult cuCtxSetCurrent(CUcontext) {
  return CUDA_SUCCESS;
}
