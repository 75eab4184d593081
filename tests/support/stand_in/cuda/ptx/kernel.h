// Decoded kernels, and their launches.
#pragma once
#include <array>
#include <functional>
#include <map>

#include "ptx/warp.h"

constexpr u32 THREADS_MAX = 1024;

// Each instruction is decoded once, into a closure that runs for all active lanes of a warp.
using Step = std::function<void(Warp &)>;

enum class Flow {
  NEXT,
  BRANCH,  // of the lanes whose `condition` differs from `negated`
  EXIT,
  BARRIER,   // waits for the whole block
  GATHER,    // runs when all lanes in the mask `condition` have arrived
  CONVERGE,  // runs when no other lanes of the warp can go on
  POLL,      // lets other warps run afterwards
};

struct Instruction {
  Flow flow = Flow::NEXT;
  bool negated = false;
  Register condition = 0;
  int target = 0;
  int line = 0;
  Step step;
};

struct Parameter {
  u32 offset;
  u32 bytes;
  bool is_struct;
};

// Where a kernel of cubecl gets the lengths of its buffers. nvrtc.c adds this table.
struct BufferTable {
  u32 lengths_offset = 0;  // in the last parameter
  u32 length_bytes = 0;
  std::vector<u32> element_bytes;  // for each buffer; the buffers are the first parameters
};

struct Kernel {
  std::string name;
  u64 hash = 0;  // of the module
  std::vector<std::string> lines;
  std::vector<Instruction> code;
  std::vector<Lanes> constants;
  std::vector<Parameter> parameters;
  BufferTable buffers;
  int registers = SPECIAL_REGISTERS;
  u32 parameter_bytes = 0;
  u32 local_bytes = 0;
  u32 static_shared_bytes = 0;
  u32 shared_bytes_max = 48 << 10;  // until cuFuncSetAttribute allows more
  u32 threads_max = THREADS_MAX;
};

using Kernels = std::map<std::string, Kernel>;

Kernels translate(const std::string &ptx);
// Gives kernels without code, quickly.
Kernels translate_signatures(const std::string &ptx);

struct Launch {
  const Kernel *kernel;
  std::array<u32, AXES> grid;
  std::array<u32, AXES> block;
  u32 dynamic_shared_bytes;
  std::vector<u8> parameters;

  u64 blocks() const { return u64(grid[0]) * grid[1] * grid[2]; }
  u32 threads() const { return block[0] * block[1] * block[2]; }
};

// Runs the blocks with these numbers, in which x changes fastest. Returns how many instructions
// the warps have run.
u64 run_blocks(const Launch &launch, std::vector<u64> blocks);
