// The state of 32 threads that run together.
#pragma once
#include <bit>
#include <vector>

#include "common.h"

constexpr int WARP = 32;
constexpr u32 ALL_LANES = ~0u;
constexpr int AXES = 3;

// The values of a register. The bits above the type of an instruction mean nothing.
struct alignas(64) Lanes {
  u64 values[WARP];

  u64 &operator[](int lane) { return values[lane]; }
  u64 operator[](int lane) const { return values[lane]; }

  void fill(u64 value) {
    for (u64 &lane : values) {
      lane = value;
    }
  }
};

// The number of a register. A negative number is the complement of the number of a constant.
using Register = int;

// The first registers of each warp.
enum SpecialRegister {
  TID = 0,
  NTID = TID + AXES,
  CTAID = NTID + AXES,
  NCTAID = CTAID + AXES,
  LANEID = NCTAID + AXES,
  CARRY,
  DISCARDED,
  SPECIAL_REGISTERS,
};

inline bool has_bit(u64 mask, int bit) {
  return (mask >> bit) & 1;
}

// Lanes that are at the same instruction.
struct LaneGroup {
  int position;
  u32 lanes;
};

// A cp.async that nothing has waited for.
struct PendingCopy {
  int lane;
  int group;
  u32 bytes;
  u64 to;
  u8 content[16];
};

struct Warp {
  u32 active = 0;  // the lanes that run the current instruction
  u32 alive = 0;   // the lanes that have not exited
  u32 stamp = 0;   // see races.h
  Lanes *registers = nullptr;
  const Lanes *constants = nullptr;
  std::vector<LaneGroup> groups;  // sorted by position
  std::vector<u8> local_memory;
  u32 local_bytes = 0;  // of each lane
  std::vector<PendingCopy> copies;
  int committed_groups[WARP] = {};

  const Lanes &operator[](Register number) const {
    return number < 0 ? constants[~number] : registers[number];
  }

  Lanes &writable(Register number) {
    if (number < 0) fail(CUDA_ERROR_INVALID_PTX, "the instruction writes to a constant");
    return registers[number];
  }

  // Only changes the active lanes.
  void write(Register number, const Lanes &values);

  template <class F>
  void each_active_lane(F function) const {
    for (u32 rest = active; rest; rest &= rest - 1) {
      function(std::countr_zero(rest));
    }
  }
};
