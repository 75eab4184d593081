// The decoders of instructions, and what they share.
#pragma once
#include "ptx/memory.h"
#include "ptx/statement.h"

// Each decoder returns an empty step for the instructions of the others.
Step decode_transfer(Statement &statement);
Step decode_atomic(Statement &statement);
Step decode_collective(Statement &statement);
Step decode_matrix(Statement &statement);
Step decode_float(Statement &statement);
Step decode_integer(Statement &statement);

Space take_space(Statement &statement);
// All warps see each write at once, so the options about the order of accesses change nothing.
void ignore_ordering(Statement &statement);

inline void do_nothing(Warp &) {}

// An operand such as [%rd1+4].
struct Address {
  Register base;
  s64 offset;
  Space space;

  Address(const Operand &operand, Space space)
      : base(operand.registers.at(0)), offset(operand.offset), space(space) {}

  // The generic address. Only shared memory has addresses of its own.
  [[gnu::always_inline]] u64 in_lane(const Warp &warp, int lane) const {
    u64 address = warp[base][lane] + offset;
    if (space == SHARED) return start_of(SHARED) + u32(address);
    if (!may_reach(space_of(address))) {
      fail(CUDA_ERROR_INVALID_ADDRESS_SPACE, "the address %#lx is in another space", address);
    }
    return address;
  }

  bool may_reach(Space found) const {
    if (found == space || space == GENERIC) return true;
    // A null pointer is left to the check of bounds, which has the better message.
    if (found == GENERIC) return true;
    // The parameters of device functions are in local memory.
    return space == PARAMETER && found == LOCAL;
  }
};

// The outcomes of a comparison. A relation is the set of outcomes for which the relation holds.
enum Outcome : u64 { LESS = 1, EQUAL = 2, GREATER = 4, UNORDERED = 8 };

inline std::optional<u64> take_ordered_relation(Statement &statement) {
  return statement.choose<u64>({{"lt", LESS},
                                {"le", LESS | EQUAL},
                                {"eq", EQUAL},
                                {"ne", LESS | GREATER},
                                {"ge", GREATER | EQUAL},
                                {"gt", GREATER}});
}

// The step that sets the first operand to a function of the operands with the numbers INPUT + 1.
template <class F, size_t... INPUT>
Step for_lanes(const Statement &statement, F function, std::index_sequence<INPUT...>) {
  if (statement.operands.size() != sizeof...(INPUT) + 1) unknown("this number of operands");
  Register to = statement[0];
  std::array from{statement[INPUT + 1]...};
  return [=](Warp &warp) __attribute__((flatten)) {
    const u64 *inputs[] = {warp[from[INPUT]].values...};
    // The compiler knows that the loop cannot change this copy, and so vectorizes the loop.
    const F copy = function;
    Lanes results;
    for (int lane = 0; lane < WARP; lane++) {
      results[lane] = copy(inputs[INPUT][lane]...);
    }
    warp.write(to, results);
  };
}

// The step that sets the first operand to a function of the other operands. The function also
// gets the values of inactive lanes, and so must not trap.
template <size_t INPUTS, class F>
Step for_lanes(const Statement &statement, F function) {
  return for_lanes(statement, function, std::make_index_sequence<INPUTS>());
}
