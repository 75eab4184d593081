#include "ptx/memory.h"

#include <sys/mman.h>

#include <utility>

// The number of an allocation is never used again, so a freed allocation stays known.
std::vector<Region> &regions = *new std::vector<Region>(FIRST_ALLOCATION);

namespace {

// More than any GPU has for shared memory or for parameters.
constexpr u64 SPACE_BYTES = 256 << 10;

// Gives zeros, of which only the written pages cost memory.
template <class T>
T *map_pages(u64 count) {
  u64 bytes = count * sizeof(T);
  int flags = MAP_PRIVATE | MAP_ANONYMOUS | MAP_NORESERVE;
  void *pages = mmap(nullptr, bytes, PROT_READ | PROT_WRITE, flags, -1, 0);
  if (pages == MAP_FAILED) fail(CUDA_ERROR_OPERATING_SYSTEM, "cannot map %lu bytes: %m", bytes);
  madvise(pages, bytes, MADV_NOHUGEPAGE);
  return static_cast<T *>(pages);
}

Storage map_storage(u64 bytes, Fresh fresh, bool has_shadow) {
  Storage storage{.bytes = map_pages<u8>(bytes), .fresh = fresh};
  if (has_shadow) storage.shadow = {map_pages<u32>(bytes), map_pages<u32>(bytes)};
  return storage;
}

void unmap_storage(const Storage &storage, u64 bytes) {
  if (storage.bytes) munmap(storage.bytes, bytes);
  if (!storage.shadow.written) return;
  munmap(storage.shadow.written, bytes * sizeof(u32));
  munmap(storage.shadow.read, bytes * sizeof(u32));
}

void clear_shadow(Shadow shadow, u64 bytes) {
  for (u32 *pages : {shadow.written, shadow.read}) {
    if (pages && madvise(pages, bytes * sizeof(u32), MADV_DONTNEED) != 0) {
      fail(CUDA_ERROR_OPERATING_SYSTEM, "cannot clear the stamps: %m");
    }
  }
}

std::string describe_region(u64 number) {
  if (number == GENERIC || number >= regions.size()) return "no allocation";
  if (number == SHARED) return "shared memory";
  if (number == LOCAL) return "local memory";
  if (number == PARAMETER) return "the parameters";
  if (number < FIRST_ALLOCATION) {
    return formatted("the tensor in parameter %lu", number - FIRST_TENSOR);
  }
  return regions[number].end ? "an allocation" : "a freed allocation";
}

}  // namespace

void fail_out_of_bounds(const char *verb, u64 address, u64 bytes, u64 start, u64 end) {
  std::string region = describe_region(region_of(address));
  fail(CUDA_ERROR_ILLEGAL_ADDRESS, "%s %lu bytes at offset %ld of %s, which has %lu (address %#lx)",
       verb, bytes, s64(offset_of(address) - start), region.c_str(), end - start, address);
}

u64 allocate(u64 bytes) {
  if (bytes == 0) fail(CUDA_ERROR_INVALID_VALUE, "an allocation has no bytes");
  if (regions.size() > region_of(UINT64_MAX)) {
    fail(CUDA_ERROR_NOT_SUPPORTED, "the addresses for allocations are used up");
  }
  Region region{.end = bytes};
  if (!only_counts()) {
    // If most blocks are left out, later kernels read what nothing has written, also as indexes.
    Fresh fresh = settings().blocks == Blocks::ALL ? NANS : ZEROS;
    region.storage = map_storage(bytes, fresh, settings().checks_races);
  }
  regions.push_back(region);
  return start_of(regions.size() - 1);
}

bool is_in_allocation(u64 address) {
  u64 number = region_of(address);
  if (number < FIRST_ALLOCATION || number >= regions.size()) return false;
  return offset_of(address) < regions[number].end;
}

u64 release(u64 address) {
  if (offset_of(address) != 0 || !is_in_allocation(address)) {
    fail(CUDA_ERROR_INVALID_VALUE, "frees %#lx, which is not allocated", address);
  }
  Region region = std::exchange(regions[region_of(address)], {});
  unmap_storage(region.storage, region.end);
  return region.end;
}

u64 confine(size_t parameter, u64 address, u64 bytes) {
  u64 offset = offset_of(address);
  Region tensor{.start = offset, .end = offset + bytes};
  // An empty tensor may have any address.
  if (bytes) {
    locate("a tensor has", address, bytes);
    tensor.storage = regions[region_of(address)].storage;
  }
  regions[FIRST_TENSOR + parameter] = tensor;
  return start_of(FIRST_TENSOR + parameter) + offset;
}

void reset(Space space, u64 bytes) {
  Region &region = regions[space];
  if (!region.storage.bytes) {
    region.storage = map_storage(SPACE_BYTES, NANS, space == SHARED && settings().checks_races);
  }
  region.end = bytes;
  memset(region.storage.bytes, 0, bytes);
}

void clear_shadows() {
  clear_shadow(regions[SHARED].storage.shadow, SPACE_BYTES);
  for (u64 number = FIRST_ALLOCATION; number < regions.size(); number++) {
    clear_shadow(regions[number].storage.shadow, regions[number].end);
  }
}

void copy_in(u64 to, const void *from, u64 bytes) {
  Storage storage = locate("a copy writes", to, bytes);
  recode(storage.bytes, from, bytes, storage.fresh);
}

void copy_out(void *to, u64 from, u64 bytes) {
  Storage storage = locate("a copy reads", from, bytes);
  recode(to, storage.bytes, bytes, storage.fresh);
}

void copy_within(u64 to, u64 from, u64 bytes) {
  constexpr u64 PAGE = 4096;
  const u8 *source = locate("a copy reads", from, bytes).bytes;
  u8 *target = locate("a copy writes", to, bytes).bytes;
  for (u64 done = 0; done < bytes; done += PAGE) {
    u64 count = std::min(PAGE, bytes - done);
    // A copy from one untouched page to another must not cost memory.
    if (memcmp(target + done, source + done, count) != 0) {
      memmove(target + done, source + done, count);
    }
  }
}
