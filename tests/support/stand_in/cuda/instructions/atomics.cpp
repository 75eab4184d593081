// Atomic operations, barriers in memory, and fences. None of their accesses is a race.
#include "instructions/decode.h"
#include "instructions/formats.h"

namespace {

// Replaces a value by a function of the value. Returns the old value.
template <class F>
u64 update(u64 address, int bytes, F function) {
  Storage storage = locate("updates", address, bytes);
  check_alignment(address, bytes);
  u64 old = 0;
  for (int i = 0; i < bytes; i++) {
    old |= u64(storage.bytes[i] ^ storage.fresh) << (8 * i);
  }
  u64 value = function(old);
  for (int i = 0; i < bytes; i++) {
    storage.bytes[i] = u8(value >> (8 * i)) ^ storage.fresh;
  }
  return old;
}

enum Operation { ADD, MIN, MAX, AND, OR, XOR, EXCHANGE, COMPARE_AND_SWAP, INCREMENT, DECREMENT };

u64 add_floats(Type type, u64 a, u64 b) {
  u64 result = 0;
  for (int part = 0; part < type.count; part++) {
    int shift = part * type.bits;
    result |= narrow(type, widen(type, a >> shift) + widen(type, b >> shift)) << shift;
  }
  return result;
}

u64 combine(Operation operation, Type type, u64 old, u64 operand, u64 replacement) {
  if (type.is_float()) return add_floats(type, old, operand);
  old = type.extend(old);
  operand = type.extend(operand);
  bool is_less = type.is_signed() ? s64(old) < s64(operand) : old < operand;
  switch (operation) {
    case ADD:
      return old + operand;
    case MIN:
      return is_less ? old : operand;
    case MAX:
      return is_less ? operand : old;
    case AND:
      return old & operand;
    case OR:
      return old | operand;
    case XOR:
      return old ^ operand;
    case EXCHANGE:
      return operand;
    case COMPARE_AND_SWAP:
      return old == operand ? replacement : old;
    case INCREMENT:
      return is_less ? old + 1 : 0;
    case DECREMENT:
      return old == 0 || old > operand ? operand : old - 1;
  }
  abort();
}

Step atomic(Statement &statement) {
  auto operation = statement.require<Operation>({{"add", ADD},
                                                 {"min", MIN},
                                                 {"max", MAX},
                                                 {"and", AND},
                                                 {"or", OR},
                                                 {"xor", XOR},
                                                 {"exch", EXCHANGE},
                                                 {"cas", COMPARE_AND_SWAP},
                                                 {"inc", INCREMENT},
                                                 {"dec", DECREMENT}});
  Type type = statement.take_type();
  if (type.is_float() && operation != ADD) unknown("this atomic operation");
  ignore_ordering(statement);
  statement.take("noftz");
  // red is atom without a result.
  if (statement.name == "red") {
    statement.operands.insert(statement.operands.begin(), Operand{{DISCARDED}});
  }
  Register to = statement[0];
  Address address(statement.operands.at(1), take_space(statement));
  Register operand = statement[2];
  Register replacement = operation == COMPARE_AND_SWAP ? statement[3] : operand;
  return [=](Warp &warp) {
    warp.each_active_lane([&](int lane) {
      auto change = [&](u64 old) {
        return combine(operation, type, old, warp[operand][lane], warp[replacement][lane]);
      };
      warp.writable(to)[lane] = update(address.in_lane(warp, lane), type.bytes(), change);
    });
  };
}

// An mbarrier, without the count of bytes that only bulk copies need.
struct Barrier {
  u32 phase;
  u16 expected;
  u16 pending;
};

u64 initialize(Barrier &barrier, u32 count) {
  barrier = {.phase = 0, .expected = u16(count), .pending = u16(count)};
  return 0;
}

u64 arrive(Barrier &barrier, u32 count) {
  u32 phase = barrier.phase;
  barrier.pending -= count;
  if (barrier.pending == 0) {
    barrier.phase++;
    barrier.pending = barrier.expected;
    stamps.pass_barrier();  // as if all warps had taken part, which can only hide races
  }
  return phase;
}

u64 has_left_phase(Barrier &barrier, u32 phase) {
  return barrier.phase != phase;
}

u64 has_left_parity(Barrier &barrier, u32 parity) {
  return (barrier.phase ^ parity) & 1;
}

using BarrierOperation = u64 (*)(Barrier &, u32 argument);

BarrierOperation take_barrier_operation(Statement &statement) {
  if (statement.take("init")) {
    statement.operands.insert(statement.operands.begin(), Operand{{DISCARDED}});
    return initialize;
  }
  if (statement.take("arrive")) return arrive;
  if (!statement.take_any({"test_wait", "try_wait"})) unknown("this kind of mbarrier");
  statement.flow = Flow::POLL;
  return statement.take("parity") ? has_left_parity : has_left_phase;
}

Step barrier_in_memory(Statement &statement) {
  BarrierOperation operation = take_barrier_operation(statement);
  ignore_ordering(statement);
  statement.take("b64");
  Register to = statement[0];
  Address address(statement.operands.at(1), take_space(statement));
  // Only an arrival may lack the argument, and then counts once.
  std::optional<Register> argument = statement.optional_operand(2);
  return [=](Warp &warp) {
    warp.each_active_lane([&](int lane) {
      update(address.in_lane(warp, lane), sizeof(Barrier), [&](u64 bits) {
        auto barrier = std::bit_cast<Barrier>(bits);
        warp.writable(to)[lane] = operation(barrier, argument ? warp[*argument][lane] : 1);
        return std::bit_cast<u64>(barrier);
      });
    });
  };
}

}  // namespace

Step decode_atomic(Statement &statement) {
  std::string_view name = statement.name;
  if (name == "atom" || name == "red") return atomic(statement);
  if (name == "mbarrier") return barrier_in_memory(statement);
  if (name == "membar" || name == "fence") {
    ignore_ordering(statement);
    return do_nothing;
  }
  return {};
}
