// Address spaces, and the checks of each access.
//
// The upper bits of an address are the number of a region. First come the spaces below GLOBAL,
// then the tensors of the current launch, and from FIRST_ALLOCATION on the allocations.
#pragma once
#include "ptx/races.h"
#include "ptx/warp.h"

enum Space { GENERIC, SHARED, LOCAL, PARAMETER, GLOBAL };

constexpr int REGION_SHIFT = 40;
constexpr u64 FIRST_TENSOR = GLOBAL;
constexpr u64 FIRST_ALLOCATION = 4096;
constexpr int ACCESS_BYTES_MAX = 128;  // a row of a matrix

constexpr u64 start_of(u64 region) {
  return region << REGION_SHIFT;
}

constexpr u64 region_of(u64 address) {
  return address >> REGION_SHIFT;
}

constexpr u64 offset_of(u64 address) {
  return address % start_of(1);
}

constexpr Space space_of(u64 address) {
  return Space(std::min<u64>(region_of(address), GLOBAL));
}

// Memory holds each byte XOR its fresh value. So untouched pages, which cost nothing, can read as
// all ones: a NaN in every format.
enum Fresh : u8 { ZEROS = 0, NANS = 0xff };

// Consecutive bytes of the GPU, in main memory.
struct Storage {
  u8 *bytes = nullptr;
  Shadow shadow;
  Fresh fresh = NANS;

  Storage at(u64 offset) const {
    if (!shadow.written) return {bytes + offset, {}, fresh};
    return {bytes + offset, {shadow.written + offset, shadow.read + offset}, fresh};
  }
};

// Only the offsets from `start` to `end` can be reached.
struct Region {
  Storage storage;
  u64 start = 0;
  u64 end = 0;
};

extern std::vector<Region> &regions;

u64 allocate(u64 bytes);
// Returns the size of the allocation.
u64 release(u64 address);
bool is_in_allocation(u64 address);
// Another address for the same memory, through which only these bytes can be reached. The address
// lasts until the parameter gets another one.
u64 confine(size_t parameter, u64 address, u64 bytes);
// Gives SHARED or PARAMETER this size, and fresh content.
void reset(Space space, u64 bytes);
void clear_shadows();

void copy_in(u64 to, const void *from, u64 bytes);
void copy_out(void *to, u64 from, u64 bytes);
void copy_within(u64 to, u64 from, u64 bytes);

[[noreturn]] void fail_out_of_bounds(const char *verb, u64 address, u64 bytes, u64 start, u64 end);

// The rest runs for each lane of each access. Once inlined, most sizes are constants.

// Turns values into stored bytes, or stored bytes into values.
[[gnu::always_inline]] inline void recode(void *__restrict to, const void *__restrict from,
                                          u64 bytes, Fresh fresh) {
  // With AVX-512, GCC 12 warns of its own vector loop, which never runs for a small destination.
#pragma GCC diagnostic push
#pragma GCC diagnostic ignored "-Wstringop-overflow"
#pragma GCC unroll 1
  for (u64 i = 0; i < bytes; i++) {
    static_cast<u8 *>(to)[i] = static_cast<const u8 *>(from)[i] ^ fresh;
  }
#pragma GCC diagnostic pop
}

[[gnu::always_inline]] inline Storage locate(const char *verb, u64 address, u64 bytes) {
  if (region_of(address) >= regions.size()) fail_out_of_bounds(verb, address, bytes, 0, 0);
  const Region &region = regions[region_of(address)];
  u64 offset = offset_of(address);
  if (offset < region.start || offset + bytes > region.end) {
    fail_out_of_bounds(verb, address, bytes, region.start, region.end);
  }
  return region.storage.at(offset);
}

[[gnu::always_inline]] inline Storage locate_for_lane(Warp &warp, int lane, const char *verb,
                                                      u64 address, u64 bytes) {
  if (region_of(address) != LOCAL) return locate(verb, address, bytes);
  u64 offset = offset_of(address);
  if (offset + bytes > warp.local_bytes) {
    fail_out_of_bounds(verb, address, bytes, 0, warp.local_bytes);
  }
  return {&warp.local_memory[lane * warp.local_bytes + offset]};
}

inline void check_alignment(u64 address, int alignment) {
  if (address & (alignment - 1)) {
    fail(CUDA_ERROR_MISALIGNED_ADDRESS, "the address %#lx is no multiple of %d", address,
         alignment);
  }
}

[[gnu::always_inline]] inline void load(Warp &warp, int lane, u64 address, void *to, int bytes,
                                        int alignment) {
  Storage storage = locate_for_lane(warp, lane, "reads", address, bytes);
  check_alignment(address, alignment);
  if (storage.shadow.written) {
    RaceCheck check(warp.stamp, address, space_of(address) == GLOBAL);
    check.read(storage.shadow, bytes);
  }
  recode(to, storage.bytes, bytes, storage.fresh);
}

[[gnu::always_inline]] inline void store(Warp &warp, int lane, u64 address, const void *from,
                                         int bytes, int alignment) {
  Storage storage = locate_for_lane(warp, lane, "writes", address, bytes);
  check_alignment(address, alignment);
  u8 stored[ACCESS_BYTES_MAX];
  recode(stored, from, bytes, storage.fresh);
  if (storage.shadow.written) {
    RaceCheck check(warp.stamp, address, space_of(address) == GLOBAL);
    check.write(storage.shadow, storage.bytes, stored, bytes);
  }
  memcpy(storage.bytes, stored, bytes);
}
