// The calls that load and launch kernels.
#include <dlfcn.h>

#include <numeric>
#include <unordered_set>

#include "driver/driver.h"
#include "ptx/kernel.h"
#include "ptx/memory.h"

namespace {

constexpr u64 PARAMETER_BYTES_MAX = 32'764;

// djb2, without the paths of the headers at the end of the module.
u64 hash_of(std::string_view ptx) {
  u64 hash = 5381;
  for (char letter : ptx.substr(0, ptx.find("\t.file"))) {
    hash = 33 * hash + letter;
  }
  return hash;
}

void record_module(const std::string &ptx, u64 hash) {
  std::string path = formatted("%s/%lx.ptx", settings().folder.c_str(), hash);
  // Another process may have saved the module already.
  FILE *file = fopen(path.c_str(), "wxe");
  if (file) {
    fputs(ptx.c_str(), file);
    fclose(file);
  }
  // A process loads NVRTC when it first compiles a kernel.
  bool has_compiled = dlopen("libnvrtc.so", RTLD_LAZY | RTLD_NOLOAD);
  record(formatted("load %lx %s", hash, has_compiled ? "compiled" : "cached"));
}

Kernels load_module(const std::string &ptx) {
  u64 hash = hash_of(ptx);
  record_module(ptx, hash);
  try {
    Kernels kernels = only_counts() ? translate_signatures(ptx) : translate(ptx);
    for (auto &[name, kernel] : kernels) {
      kernel.hash = hash;
    }
    return kernels;
  } catch (const Fault &fault) {
    fail(fault.code, "%lx.ptx: %s", hash, fault.text.c_str());
  }
}

void check_limits(const Launch &launch) {
  const Kernel &kernel = *launch.kernel;
  auto check = [&](const char *what, u64 found, u64 least, u64 most) {
    if (found >= least && found <= most) return;
    fail(CUDA_ERROR_INVALID_VALUE, "%s: %s is %lu, but must be from %lu to %lu",
         kernel.name.c_str(), what, found, least, most);
  };
  for (int axis = 0; axis < AXES; axis++) {
    u64 grid_max = device_limit(CUdevice_attribute(CU_DEVICE_ATTRIBUTE_MAX_GRID_DIM_X + axis));
    u64 block_max = device_limit(CUdevice_attribute(CU_DEVICE_ATTRIBUTE_MAX_BLOCK_DIM_X + axis));
    check("a side of the grid", launch.grid[axis], 1, grid_max);
    check("a side of the block", launch.block[axis], 1, block_max);
  }
  u64 shared_bytes = u64(kernel.static_shared_bytes) + launch.dynamic_shared_bytes;
  check("the number of threads", launch.threads(), 1, std::min(kernel.threads_max, THREADS_MAX));
  check("the shared memory", shared_bytes, 0, kernel.shared_bytes_max);
  check("the size of the parameters", kernel.parameter_bytes, 0, PARAMETER_BYTES_MAX);
}

std::vector<u8> pack_parameters(const Kernel &kernel, void **values) {
  std::vector<u8> packed(kernel.parameter_bytes);
  for (size_t i = 0; i < kernel.parameters.size(); i++) {
    const Parameter &parameter = kernel.parameters[i];
    memcpy(&packed[parameter.offset], values[i], parameter.bytes);
  }
  return packed;
}

u64 scalar_value(const Launch &launch, const Parameter &parameter) {
  u64 value = 0;
  memcpy(&value, &launch.parameters[parameter.offset], parameter.bytes);
  return value;
}

std::string describe(const Launch &launch, const Parameter &parameter) {
  if (!parameter.is_struct) return formatted("*%lx", scalar_value(launch, parameter));
  return hexadecimal(&launch.parameters[parameter.offset], parameter.bytes);
}

// HASH/GRID/THREADS
std::string label(const Launch &launch) {
  auto [x, y, z] = launch.grid;
  return formatted("%lx/%ux%ux%u/%u", launch.kernel->hash, x, y, z, launch.threads());
}

void record_launch(const Launch &launch, CUstream stream) {
  std::string line = formatted("launch %s %zu", label(launch).c_str(), number_of(stream));
  for (const Parameter &parameter : launch.kernel->parameters) {
    line += ' ';
    line += describe(launch, parameter);
  }
  record(std::move(line));
}

// Is equal for launches that differ only in their pointers.
std::string identity(const Launch &launch) {
  auto [x, y, z] = launch.block;
  std::string text = label(launch) + formatted(" %ux%ux%u ", x, y, z) + launch.kernel->name;
  for (const Parameter &parameter : launch.kernel->parameters) {
    // PTX declares a pointer like any other number of 64 bits.
    bool is_pointer = !parameter.is_struct && is_in_allocation(scalar_value(launch, parameter));
    text += ' ';
    if (!is_pointer) text += describe(launch, parameter);
  }
  return text;
}

// Before autotune, cubecl measures the peak speed of a GPU with gigabytes that nobody reads. Since
// these kernels take no time here, no candidate comes near the peak, and autotune tries them all.
bool measures_peak_speed(const Kernel &kernel) {
  return kernel.name.starts_with("prime_buffer_") ||
         kernel.name.find("_throughput_") != std::string::npos;
}

bool should_run(const Launch &launch) {
  if (measures_peak_speed(*launch.kernel)) return false;
  if (settings().blocks != Blocks::ENDS) return settings().blocks == Blocks::ALL;
  static auto &seen = *new std::unordered_set<std::string>;
  auto [entry, is_new] = seen.insert(identity(launch));
  return is_new;
}

// The numbers of the blocks that run. A block that ran twice would race with itself.
std::vector<u64> choose_blocks(const Launch &launch) {
  u64 count = launch.blocks();
  if (settings().blocks == Blocks::ENDS && count > 2) return {0, count - 1};
  std::vector<u64> all(count);
  std::iota(all.begin(), all.end(), 0);
  return all;
}

void execute(const Launch &launch) {
  const Kernel &kernel = *launch.kernel;
  try {
    count_instructions(run_blocks(launch, choose_blocks(launch)));
  } catch (const Fault &fault) {
    fail(fault.code, "%s in %lx.ptx: %s", kernel.name.c_str(), kernel.hash, fault.text.c_str());
  }
  if (settings().blocks == Blocks::ENDS) record("ran " + label(launch));
}

}  // namespace

CUresult cuModuleLoadData(CUmodule *module, const void *image) {
  return call([&] {
    auto kernels = new Kernels(load_module(static_cast<const char *>(image)));
    *module = reinterpret_cast<CUmodule>(kernels);
  });
}

// The module stays, because queued launches may still need its kernels.
CUresult cuModuleUnload(CUmodule) {
  return CUDA_SUCCESS;
}

CUresult cuModuleGetFunction(CUfunction *function, CUmodule module, const char *name) {
  return call([&] {
    Kernels &kernels = *reinterpret_cast<Kernels *>(module);
    if (!kernels.contains(name)) fail(CUDA_ERROR_NOT_FOUND, "the module has no kernel %s", name);
    *function = reinterpret_cast<CUfunction>(&kernels.at(name));
  });
}

CUresult cuFuncSetAttribute(CUfunction function, CUfunction_attribute attribute, int value) {
  return call([&] {
    if (attribute != CU_FUNC_ATTRIBUTE_MAX_DYNAMIC_SHARED_SIZE_BYTES) {
      fail(CUDA_ERROR_NOT_SUPPORTED, "the emulator does not know the attribute %d", attribute);
    }
    Kernel &kernel = *reinterpret_cast<Kernel *>(function);
    u64 bytes = u64(kernel.static_shared_bytes) + u32(value);
    if (bytes > device_limit(CU_DEVICE_ATTRIBUTE_MAX_SHARED_MEMORY_PER_BLOCK_OPTIN)) {
      fail(CUDA_ERROR_INVALID_VALUE, "%s: the GPU does not have %lu bytes of shared memory",
           kernel.name.c_str(), bytes);
    }
    kernel.shared_bytes_max = bytes;
  });
}

CUresult cuLaunchKernel(CUfunction function, unsigned grid_x, unsigned grid_y, unsigned grid_z,
                        unsigned block_x, unsigned block_y, unsigned block_z, unsigned shared_bytes,
                        CUstream stream, void **parameters, void **) {
  return call([&] {
    auto kernel = reinterpret_cast<const Kernel *>(function);
    Launch launch{
        .kernel = kernel,
        .grid = {grid_x, grid_y, grid_z},
        .block = {block_x, block_y, block_z},
        .dynamic_shared_bytes = shared_bytes,
        .parameters = pack_parameters(*kernel, parameters),
    };
    check_limits(launch);
    count_launch();
    record_launch(launch, stream);
    if (should_run(launch)) enqueue(stream, [launch] { execute(launch); });
  });
}
