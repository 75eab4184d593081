// Finds accesses of two warps to the same byte that nothing orders.
//
// A warp takes a new stamp, a growing number, when it starts and after each barrier. Each byte has
// the stamps of its last write and of one read. Blocks run one after the other, so the size of a
// stamp tells whether the access was made in this launch, in this block, or since the last barrier.
#pragma once
#include "common.h"

// The first stamp of each period that lasts now.
struct Stamps {
  u32 launch = 1;
  u32 block = 1;
  u32 since_barrier = 1;
  u32 next = 1;

  void begin_launch();
  void begin_block();
  void pass_barrier() { since_barrier = next; }
  u32 take();
};

extern Stamps stamps;

// The stamps of consecutive bytes. Both are null where races are not checked.
struct Shadow {
  u32 *written = nullptr;
  u32 *read = nullptr;
};

[[noreturn]] void fail_with_race(const char *own_access, const char *other_access, u64 address);

// Checks one access. The loops have no branches, so that the compiler can vectorize them.
class RaceCheck {
 public:
  RaceCheck(u32 stamp, u64 address, bool is_global)
      : own(stamp),
        launch(stamps.launch),
        of_other_blocks(is_global ? stamps.block - stamps.launch : 0),
        since_barrier(stamps.since_barrier),
        address(address) {}

  [[gnu::always_inline]] void read(Shadow shadow, int bytes) const {
    u32 races = 0;
#pragma GCC ivdep
#pragma GCC unroll 1
    for (int i = 0; i < bytes; i++) {
      races |= is_concurrent(shadow.written[i]);
      // Another warp's read is kept, since a later write of this warp would race with that read.
      u32 reader = shadow.read[i];
      shadow.read[i] = is_concurrent(reader) ? reader : own;
    }
    if (races) fail_with_race("reads", "has written", address);
  }

  // To write the value that is already there is no race.
  [[gnu::always_inline]] void write(Shadow shadow, const u8 *before, const u8 *after,
                                    int bytes) const {
    u32 races_with_write = 0;
    u32 races_with_read = 0;
#pragma GCC ivdep
#pragma GCC unroll 1
    for (int i = 0; i < bytes; i++) {
      u32 changes = before[i] != after[i];
      u32 writer = shadow.written[i];
      races_with_write |= changes & is_concurrent(writer);
      races_with_read |= changes & is_concurrent(shadow.read[i]);
      shadow.written[i] = changes ? own : writer;
    }
    if (races_with_write) fail_with_race("writes", "has written", address);
    if (races_with_read) fail_with_race("writes", "has read", address);
  }

 private:
  u32 own;
  u32 launch;
  u32 of_other_blocks;  // how many stamps, from `launch` on
  u32 since_barrier;
  u64 address;

  u32 is_concurrent(u32 stamp) const {
    // For a stamp of an earlier launch, the difference wraps to a large number.
    bool by_other_block = stamp - launch < of_other_blocks;
    bool by_other_warp = (stamp >= since_barrier) & (stamp != own);
    return by_other_block | by_other_warp;
  }
};
