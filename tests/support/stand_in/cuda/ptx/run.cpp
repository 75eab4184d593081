// Runs a launch: the blocks in a random order, and the warps of a block in a random order, each
// warp as far as it can go.
#include <algorithm>
#include <cfenv>

#include "ptx/kernel.h"
#include "ptx/memory.h"

void Warp::write(Register number, const Lanes &values) {
  Lanes &to = writable(number);
  if (active == ALL_LANES) {
    to = values;
    return;
  }
  u64 mask = active;
  for (u64 lane = 0; lane < WARP; lane++) {
    to[lane] = (mask >> lane) & 1 ? values[lane] : to[lane];
  }
}

namespace {

constexpr u64 POLLING_ROUNDS_MAX = 100'000;

using Coordinates = std::array<u32, AXES>;

Coordinates coordinates(u64 number, const Coordinates &sides) {
  Coordinates result;
  for (int axis = 0; axis < AXES; axis++) {
    result[axis] = number % sides[axis];
    number /= sides[axis];
  }
  return result;
}

void increment(Coordinates &point, const Coordinates &sides) {
  for (int axis = 0; axis < AXES; axis++) {
    point[axis]++;
    if (point[axis] < sides[axis]) return;
    point[axis] = 0;
  }
}

// Sets lanes aside, together with those that are already at the same instruction.
void park(Warp &warp, LaneGroup group) {
  auto next = std::ranges::lower_bound(warp.groups, group.position, {}, &LaneGroup::position);
  if (next != warp.groups.end() && next->position == group.position) {
    next->lanes |= group.lanes;
  } else {
    warp.groups.insert(next, group);
  }
}

u32 lanes_that_branch(const Warp &warp, const Instruction &branch) {
  const Lanes &condition = warp[branch.condition];
  u64 mask = 0;
  for (u64 lane = 0; lane < WARP; lane++) {
    mask |= (condition[lane] & 1) << lane;
  }
  return u32(branch.negated ? ~mask : mask) & warp.active;
}

// Runs the blocks of one launch, one after the other.
class BlockRunner {
 public:
  u64 instructions = 0;

  explicit BlockRunner(const Launch &launch)
      : launch(launch), kernel(*launch.kernel), warps((launch.threads() + WARP - 1) / WARP) {
    static auto &registers = *new std::vector<Lanes>;
    registers.resize(std::max(registers.size(), warps.size() * kernel.registers));
    for (size_t i = warps.size(); i > 0; i--) {
      spare_registers.push_back(&registers[(i - 1) * kernel.registers]);
    }
  }

  void run(u64 number) {
    block = coordinates(number, launch.grid);
    reset(SHARED, kernel.static_shared_bytes + launch.dynamic_shared_bytes);
    stamps.begin_block();
    for (Warp &warp : warps) {
      warp.registers = nullptr;
      running.push_back(&warp);
    }
    u64 polling_rounds = 0;
    while (!running.empty()) {
      if (run_round() == Pause::POLLS) {
        polling_rounds++;
      } else {
        pass_barrier();
      }
      if (polling_rounds > POLLING_ROUNDS_MAX) {
        fail(CUDA_ERROR_LAUNCH_TIMEOUT, "the warps of a block only poll");
      }
    }
  }

 private:
  enum class Pause { WAITS_OR_ENDED, POLLS };

  const Launch &launch;
  const Kernel &kernel;
  Coordinates block;
  std::vector<Warp> warps;
  std::vector<Warp *> running;
  // A warp takes over the registers of the warp that ended last, which are still in the cache.
  std::vector<Lanes *> spare_registers;

  Pause run_round() {
    std::shuffle(running.begin(), running.end(), Random());
    Pause pause = Pause::WAITS_OR_ENDED;
    for (Warp *warp : running) {
      if (!warp->registers) start(*warp);
      if (take_turn(*warp) == Pause::POLLS) pause = Pause::POLLS;
      if (!warp->alive) spare_registers.push_back(warp->registers);
    }
    std::erase_if(running, [](Warp *warp) { return !warp->alive; });
    return pause;
  }

  void pass_barrier() {
    stamps.pass_barrier();
    for (Warp *warp : running) {
      for (LaneGroup &group : warp->groups) {
        group.position++;
      }
    }
  }

  u32 number_of(const Warp &warp) const { return &warp - warps.data(); }

  void start(Warp &warp) {
    warp.registers = spare_registers.back();
    spare_registers.pop_back();
    set_special_registers(warp);
    u32 threads_left = launch.threads() - number_of(warp) * WARP;
    warp.alive = threads_left >= WARP ? ALL_LANES : (1u << threads_left) - 1;
    warp.groups = {{0, warp.alive}};
    warp.constants = kernel.constants.data();
    warp.local_bytes = kernel.local_bytes;
    warp.local_memory.assign(WARP * kernel.local_bytes, 0);
    warp.copies.clear();
  }

  void set_special_registers(Warp &warp) const {
    for (int axis = 0; axis < AXES; axis++) {
      warp.registers[NTID + axis].fill(launch.block[axis]);
      warp.registers[CTAID + axis].fill(block[axis]);
      warp.registers[NCTAID + axis].fill(launch.grid[axis]);
    }
    Coordinates thread = coordinates(number_of(warp) * WARP, launch.block);
    for (int lane = 0; lane < WARP; lane++) {
      warp.registers[LANEID][lane] = lane;
      for (int axis = 0; axis < AXES; axis++) {
        warp.registers[TID + axis][lane] = thread[axis];
      }
      increment(thread, launch.block);
    }
  }

  Pause take_turn(Warp &warp) {
    // A warp that has only polled keeps its stamp, or the warp would seem to race with itself.
    if (warp.stamp < stamps.since_barrier) warp.stamp = stamps.take();
    auto is_at_barrier = [&](LaneGroup group) { return flow_of(group) == Flow::BARRIER; };
    while (!std::ranges::all_of(warp.groups, is_at_barrier)) {
      int position = warp.groups.front().position;
      try {
        auto group = choose_group(warp);
        position = group->position;
        warp.active = group->lanes;
        auto later = warp.groups.erase(group);
        int limit = later == warp.groups.end() ? INT32_MAX : later->position;
        if (advance(warp, position, limit) == Pause::POLLS) return Pause::POLLS;
      } catch (const Fault &fault) {
        fail_at(fault, warp, kernel.code[position].line);
      }
    }
    return Pause::WAITS_OR_ENDED;
  }

  [[noreturn]] void fail_at(const Fault &fault, const Warp &warp, int line) const {
    auto [x, y, z] = block;
    fail(fault.code, "%s; warp %u of block (%u, %u, %u), line %d: %s", fault.text.c_str(),
         number_of(warp), x, y, z, line + 1, kernel.lines[line].c_str());
  }

  Flow flow_of(LaneGroup group) const { return kernel.code[group.position].flow; }

  // Lanes that have diverged meet again, because those at the earliest instruction go first.
  std::vector<LaneGroup>::iterator choose_group(Warp &warp) const {
    auto can_run = [&](LaneGroup group) { return is_ready(warp, group); };
    auto converges = [&](LaneGroup group) { return flow_of(group) == Flow::CONVERGE; };
    auto group = std::ranges::find_if(warp.groups, can_run);
    if (group == warp.groups.end()) group = std::ranges::find_if(warp.groups, converges);
    if (group == warp.groups.end()) {
      fail(CUDA_ERROR_LAUNCH_FAILED, "lanes wait for each other at different instructions");
    }
    return group;
  }

  // Whether a group can run its next instruction without other lanes.
  bool is_ready(const Warp &warp, LaneGroup group) const {
    const Instruction &next = kernel.code[group.position];
    if (next.flow == Flow::NEXT) return true;
    u32 absent = warp.alive & ~group.lanes;
    if (next.flow == Flow::GATHER) {
      u64 members = warp[next.condition][std::countr_zero(group.lanes)];
      return (members & absent) == 0;
    }
    if (next.flow == Flow::CONVERGE) return absent == 0;
    return next.flow != Flow::BARRIER;
  }

  // Runs the active lanes until they split, wait, or reach `limit`, where other lanes are.
  Pause advance(Warp &warp, int &position, int limit) {
    do {
      const Instruction &next = kernel.code[position];
      instructions++;
      if (next.flow == Flow::EXIT) {
        warp.alive &= ~warp.active;
        return Pause::WAITS_OR_ENDED;
      }
      if (next.flow == Flow::BRANCH) {
        u32 taken = lanes_that_branch(warp, next);
        position = taken == warp.active ? next.target : position + 1;
        if (taken == 0 || taken == warp.active) continue;
        park(warp, {next.target, taken});
        warp.active &= ~taken;
        break;
      }
      next.step(warp);
      position++;
      if (next.flow == Flow::POLL) {
        park(warp, {position, warp.active});
        return Pause::POLLS;
      }
    } while (position < limit && is_ready(warp, {position, warp.active}));
    park(warp, {position, warp.active});
    return Pause::WAITS_OR_ENDED;
  }
};

// Gives the kernel its parameters, with addresses that only reach their own tensors.
void pass_parameters(const Kernel &kernel, std::vector<u8> values) {
  const BufferTable &table = kernel.buffers;
  for (size_t i = 0; i < table.element_bytes.size(); i++) {
    const u8 *lengths = &values[kernel.parameters.back().offset + table.lengths_offset];
    u64 length = 0;
    memcpy(&length, lengths + i * table.length_bytes, table.length_bytes);
    u8 *parameter = &values[kernel.parameters[i].offset];
    u64 address;
    memcpy(&address, parameter, sizeof address);
    address = confine(i, address, length * table.element_bytes[i]);
    memcpy(parameter, &address, sizeof address);
  }
  reset(PARAMETER, values.size());
  copy_in(start_of(PARAMETER), values.data(), values.size());
}

// The calling thread may flush denormal numbers, which a kernel must not inherit.
class DefaultFloatEnvironment {
 public:
  DefaultFloatEnvironment() {
    fegetenv(&saved);
    fesetenv(FE_DFL_ENV);
  }
  ~DefaultFloatEnvironment() { fesetenv(&saved); }

 private:
  fenv_t saved;
};

}  // namespace

u64 run_blocks(const Launch &launch, std::vector<u64> blocks) {
  DefaultFloatEnvironment environment;
  pass_parameters(*launch.kernel, launch.parameters);
  stamps.begin_launch();
  std::shuffle(blocks.begin(), blocks.end(), Random());
  BlockRunner runner(launch);
  for (u64 number : blocks) {
    runner.run(number);
  }
  return runner.instructions;
}
