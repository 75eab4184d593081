// Instructions through which the threads of a warp or block meet.
#include "instructions/decode.h"

namespace {

// The last operand names the lanes that take part.
void gather(Statement &statement) {
  if (!statement.take("sync")) unknown("this instruction without .sync");
  statement.flow = Flow::GATHER;
  statement.members = statement.last_operand();
}

enum Shuffle { UP, DOWN, BUTTERFLY, INDEX };

// The lane from which `lane` reads, unless that lane is outside the segment. `control` has the
// bound within a segment in its first byte, and the mask of a segment's number in its second.
std::optional<int> source_lane(Shuffle mode, int lane, int step, u64 control) {
  int segment_mask = (control >> 8) % WARP;
  int first = lane & segment_mask;
  int bound = first | (control % WARP & ~segment_mask);
  int source = first | (step & ~segment_mask);
  if (mode == UP) source = lane - step;
  if (mode == DOWN) source = lane + step;
  if (mode == BUTTERFLY) source = lane ^ step;
  bool is_inside = mode == UP ? source >= bound : source <= bound;
  if (!is_inside) return std::nullopt;
  return source;
}

Step shuffle(Statement &statement) {
  auto mode =
      statement.require<Shuffle>({{"up", UP}, {"down", DOWN}, {"bfly", BUTTERFLY}, {"idx", INDEX}});
  statement.take("b32");
  gather(statement);
  std::vector<Register> to = statement.operands.at(0).registers;
  Register from = statement[1];
  Register step = statement[2];
  Register control = statement[3];
  return [=](Warp &warp) {
    Lanes values;
    Lanes is_inside;
    warp.each_active_lane([&](int lane) {
      auto wanted = source_lane(mode, lane, warp[step][lane] % WARP, warp[control][lane]);
      int source = wanted.value_or(lane);
      is_inside[lane] = wanted.has_value();
      // PTX leaves open what comes from a lane that does not take part. All ones are a NaN.
      values[lane] = has_bit(warp.active, source) ? warp[from][source] : UINT64_MAX;
    });
    warp.write(to.front(), values);
    if (to.size() > 1) warp.write(to.back(), is_inside);
  };
}

// Gives each lane the fold over its members. `function` gets the result so far, the value of a
// member, and the member's lane.
template <class F>
Step fold(Statement &statement, u64 start, F function) {
  gather(statement);
  Register to = statement[0];
  Register from = statement[1];
  Register members = statement.last_operand();
  return [=](Warp &warp) {
    Lanes results;
    results.fill(start);
    warp.each_active_lane([&](int lane) {
      warp.each_active_lane([&](int other) {
        if (!has_bit(warp[members][lane], other)) return;
        results[lane] = function(results[lane], warp[from][other], other);
      });
    });
    warp.write(to, results);
  };
}

Step vote(Statement &statement) {
  statement.take_type();
  if (statement.take("all")) {
    return fold(statement, 1, [](u64 result, u64 value, int) { return result & value; });
  }
  if (statement.take("any")) {
    return fold(statement, 0, [](u64 result, u64 value, int) { return result | value; });
  }
  if (!statement.take("ballot")) unknown("this kind of vote");
  return fold(statement, 0,
              [](u64 result, u64 value, int lane) { return result | (value & 1) << lane; });
}

Step reduce(Statement &statement) {
  Type type = statement.take_type();
  if (type.is_float()) unknown("a reduction of floats");
  auto with = [&](s64 start, auto function) {
    return fold(statement, start, [=](s64 result, u64 value, int) {
      return function(result, s64(type.extend(value)));
    });
  };
  if (statement.take("add")) return with(0, std::plus());
  if (statement.take("min")) return with(INT64_MAX, [](s64 a, s64 b) { return std::min(a, b); });
  if (statement.take("max")) return with(INT64_MIN, [](s64 a, s64 b) { return std::max(a, b); });
  if (statement.take("and")) return with(-1, std::bit_and());
  if (statement.take("or")) return with(0, std::bit_or());
  if (statement.take("xor")) return with(0, std::bit_xor());
  unknown("this reduction");
}

Step elect(Statement &statement) {
  gather(statement);
  Register leader = statement.operands.at(0).registers.at(0);
  Register is_leader = statement.operands.at(0).registers.at(1);
  return [=](Warp &warp) {
    int first = std::countr_zero(warp.active);
    warp.each_active_lane([&](int lane) {
      warp.writable(leader)[lane] = first;
      warp.writable(is_leader)[lane] = lane == first;
    });
  };
}

Step active_mask(Statement &statement) {
  statement.flow = Flow::CONVERGE;
  Register to = statement[0];
  return [=](Warp &warp) {
    warp.each_active_lane([&](int lane) { warp.writable(to)[lane] = warp.active; });
  };
}

Step barrier(Statement &statement) {
  if (statement.take("warp")) {
    gather(statement);
    return do_nothing;
  }
  // A second operand would make a barrier for only a part of the block.
  if (!statement.take("sync") || statement.operands.size() != 1) unknown("this kind of barrier");
  statement.take("aligned");
  statement.take("cta");
  statement.flow = Flow::BARRIER;
  return do_nothing;
}

void trap(Warp &) {
  fail(CUDA_ERROR_LAUNCH_FAILED, "the kernel has trapped");
}

}  // namespace

Step decode_collective(Statement &statement) {
  std::string_view name = statement.name;
  if (name == "shfl") return shuffle(statement);
  if (name == "vote") return vote(statement);
  if (name == "redux") return reduce(statement);
  if (name == "elect") return elect(statement);
  if (name == "activemask" && statement.take("b32")) return active_mask(statement);
  if (name == "bar" || name == "barrier") return barrier(statement);
  if (name == "trap") return trap;
  if (name == "nanosleep" && statement.take("u32")) {
    statement.flow = Flow::POLL;
    return do_nothing;
  }
  return {};
}
