// The calls that allocate and copy. As in CUDA, to free memory waits for all work, and only pinned
// main memory is accessed after a call has returned.
#include "ptx/memory.h"

#include <map>

#include "driver/driver.h"

namespace {

// The content of small uploads is recorded, because those have the shapes of tensors.
constexpr size_t RECORDED_BYTES_MAX = 8192;
constexpr size_t PINNED_ALIGNMENT = 4096;

u64 allocated_bytes = 0;
auto &pinned_sizes = *new std::map<const u8 *, size_t>;

bool is_pinned(const u8 *address) {
  auto after = pinned_sizes.upper_bound(address);
  if (after == pinned_sizes.begin()) return false;
  auto [start, bytes] = *std::prev(after);
  return address < start + bytes;
}

struct Rows {
  size_t bytes;  // of each row
  size_t count = 1;
  size_t host_pitch = 0;
  size_t device_pitch = 0;

  size_t total() const { return bytes * count; }
};

void copy_rows_in(u64 to, const u8 *from, Rows rows) {
  for (size_t row = 0; row < rows.count; row++) {
    copy_in(to + row * rows.device_pitch, from + row * rows.host_pitch, rows.bytes);
  }
}

void copy_rows_out(u8 *to, u64 from, Rows rows) {
  for (size_t row = 0; row < rows.count; row++) {
    copy_out(to + row * rows.host_pitch, from + row * rows.device_pitch, rows.bytes);
  }
}

void upload(u64 to, const void *host, Rows rows, CUstream stream) {
  if (only_counts() || rows.total() == 0) return;
  auto from = static_cast<const u8 *>(host);
  if (is_pinned(from)) {
    enqueue(stream, [=] { copy_rows_in(to, from, rows); });
    return;
  }
  std::vector<u8> staged(from, from + (rows.count - 1) * rows.host_pitch + rows.bytes);
  enqueue(stream, [=, staged = std::move(staged)] { copy_rows_in(to, staged.data(), rows); });
}

void download(void *host, u64 from, Rows rows, CUstream stream) {
  record(formatted("download %zu %zu", rows.total(), number_of(stream)));
  auto to = static_cast<u8 *>(host);
  if (only_counts()) {
    for (size_t row = 0; row < rows.count; row++) {
      memset(to + row * rows.host_pitch, 0, rows.bytes);
    }
    return;
  }
  enqueue(stream, [=] { copy_rows_out(to, from, rows); });
  if (!is_pinned(to)) finish_stream(stream);
}

void copy_with_pitch(const CUDA_MEMCPY2D &copy, CUstream stream) {
  if (copy.srcXInBytes || copy.srcY || copy.dstXInBytes || copy.dstY) {
    fail(CUDA_ERROR_NOT_SUPPORTED, "the emulator does not know copies with offsets");
  }
  if (copy.WidthInBytes > std::min(copy.srcPitch, copy.dstPitch)) {
    fail(CUDA_ERROR_INVALID_VALUE, "the rows of a copy are longer than its pitch");
  }
  Rows rows{.bytes = copy.WidthInBytes, .count = copy.Height};
  CUmemorytype from = copy.srcMemoryType;
  CUmemorytype to = copy.dstMemoryType;
  if (from == CU_MEMORYTYPE_HOST && to == CU_MEMORYTYPE_DEVICE) {
    rows.host_pitch = copy.srcPitch;
    rows.device_pitch = copy.dstPitch;
    record(formatted("upload %zu %zu 0 -", rows.total(), number_of(stream)));
    upload(copy.dstDevice, copy.srcHost, rows, stream);
  } else if (from == CU_MEMORYTYPE_DEVICE && to == CU_MEMORYTYPE_HOST) {
    rows.host_pitch = copy.dstPitch;
    rows.device_pitch = copy.srcPitch;
    download(copy.dstHost, copy.srcDevice, rows, stream);
  } else {
    fail(CUDA_ERROR_NOT_SUPPORTED, "the emulator does not know this direction of a copy");
  }
}

}  // namespace

u64 available_bytes() {
  u64 used = allocated_bytes + settings().bytes_of_other_processes;
  return total_bytes() - std::min(used, total_bytes());
}

CUresult cuMemGetInfo(size_t *available, size_t *total) {
  return call([&] {
    *available = available_bytes();
    *total = total_bytes();
  });
}

CUresult cuMemAlloc(CUdeviceptr *address, size_t bytes) {
  return call([&] {
    if (bytes > available_bytes()) fail(CUDA_ERROR_OUT_OF_MEMORY, "the GPU is full");
    *address = allocate(bytes);
    allocated_bytes += bytes;
    record(formatted("allocate %zu", bytes));
  });
}

CUresult cuMemFree(CUdeviceptr address) {
  return call([&] {
    finish_all_streams();
    u64 bytes = release(address);
    allocated_bytes -= bytes;
    record(formatted("free %lu", bytes));
  });
}

CUresult cuMemAllocHost(void **address, size_t bytes) {
  return call([&] {
    if (posix_memalign(address, PINNED_ALIGNMENT, bytes) != 0) {
      fail(CUDA_ERROR_OUT_OF_MEMORY, "main memory is full");
    }
    pinned_sizes[static_cast<u8 *>(*address)] = bytes;
  });
}

CUresult cuMemFreeHost(void *address) {
  return call([&] {
    finish_all_streams();
    pinned_sizes.erase(static_cast<u8 *>(address));
    free(address);
  });
}

CUresult cuMemcpyHtoDAsync(CUdeviceptr to, const void *from, size_t bytes, CUstream stream) {
  return call([&] {
    bool is_small = bytes > 0 && bytes <= RECORDED_BYTES_MAX;
    std::string content = is_small ? hexadecimal(from, bytes) : "-";
    record(formatted("upload %zu %zu %llx ", bytes, number_of(stream), to) + content);
    upload(to, from, {bytes}, stream);
  });
}

CUresult cuMemcpyDtoHAsync(void *to, CUdeviceptr from, size_t bytes, CUstream stream) {
  return call([&] { download(to, from, {bytes}, stream); });
}

CUresult cuMemcpyDtoDAsync(CUdeviceptr to, CUdeviceptr from, size_t bytes, CUstream stream) {
  return call([&] { enqueue(stream, [=] { copy_within(to, from, bytes); }); });
}

CUresult cuMemcpy2DAsync(const CUDA_MEMCPY2D *copy, CUstream stream) {
  return call([&] { copy_with_pitch(*copy, stream); });
}
