// Instructions on integers, bits and predicates. As in PTX's manual, the inputs are a, b and c.
#include <algorithm>

#include "instructions/decode.h"

namespace {

using u128 = unsigned __int128;
using s128 = __int128;

u64 low_bits(u64 count) {
  return count >= 64 ? UINT64_MAX : (u64(1) << count) - 1;
}

// A number that is ordered like the integers of the type.
s64 sort_key(Type type, u64 value) {
  u64 flipped_sign = u64(!type.is_signed()) << 63;
  return (value << (64 - type.bits)) ^ flipped_sign;
}

// Arithmetic

u64 upper_product(Type type, u64 a, u64 b) {
  if (type.bits < 64) return (type.extend(a) * type.extend(b)) >> type.bits;
  if (type.is_signed()) return (s128(s64(a)) * s64(b)) >> 64;
  return (u128(a) * b) >> 64;
}

// mul and mad.
Step multiply(Statement &statement, Type type) {
  auto with = [&](auto product) {
    if (statement.name == "mul") return for_lanes<2>(statement, product);
    return for_lanes<3>(statement, [=](u64 a, u64 b, u64 c) { return product(a, b) + c; });
  };
  if (statement.take("lo")) return with(std::multiplies());
  if (statement.take("hi")) return with([=](u64 a, u64 b) { return upper_product(type, a, b); });
  if (!statement.take("wide")) unknown("this product");
  return with([=](u64 a, u64 b) { return type.extend(a) * type.extend(b); });
}

// A division by zero, which PTX leaves open, gives all ones.
u64 quotient(Type type, u64 a, u64 b) {
  if (b == 0) return UINT64_MAX;
  if (!type.is_signed()) return a / b;
  // The CPU would trap when the least number is divided by -1.
  if (s64(b) == -1) return -a;
  return s64(a) / s64(b);
}

// This is most of the work on indexes. Doubles are exact here, and can be divided as vectors.
u64 quotient_of_u32(u32 a, u32 b) {
  u32 result = double(a) / double(std::max(b, 1u));
  return b ? result : UINT32_MAX;
}

// div and rem.
Step divide(Statement &statement, Type type) {
  auto with = [&](auto division) {
    if (statement.name == "div") return for_lanes<2>(statement, division);
    return for_lanes<2>(statement, [=](u64 a, u64 b) { return a - b * division(a, b); });
  };
  if (type.bits == 32 && !type.is_signed()) {
    return with([](u64 a, u64 b) { return quotient_of_u32(a, b); });
  }
  return with([=](u64 a, u64 b) { return quotient(type, type.extend(a), type.extend(b)); });
}

// add.cc, addc, sub.cc, subc, mad.cc and madc.
Step with_carry(Statement &statement, Type type) {
  bool reads_carry = statement.name.ends_with('c');
  bool writes_carry = statement.take("cc");
  bool subtracts = statement.name.starts_with("sub");
  bool multiplies = statement.name.starts_with("mad");
  bool is_upper = multiplies && statement.require<bool>({{"lo", false}, {"hi", true}});
  Register to = statement[0];
  Register first = statement[1];
  Register second = statement[2];
  Register addend = statement.last_operand();
  return [=](Warp &warp) {
    warp.each_active_lane([&](int lane) {
      u64 left = warp[first][lane];
      u64 factor = warp[second][lane];
      if (multiplies) left = is_upper ? upper_product(type, left, factor) : left * factor;
      left &= type.mask();
      u128 right = warp[addend][lane] & type.mask();
      if (reads_carry) right += warp[CARRY][lane];
      u128 result = subtracts ? left - right : left + right;
      warp.writable(to)[lane] = u64(result);
      if (writes_carry) warp.writable(CARRY)[lane] = (result >> type.bits) & 1;
    });
  };
}

Step compare(Statement &statement, Type type) {
  std::optional<u64> taken = take_ordered_relation(statement);
  if (!taken) {
    taken = statement.require<u64>(
        {{"lo", LESS}, {"ls", LESS | EQUAL}, {"hi", GREATER}, {"hs", GREATER | EQUAL}});
  }
  u64 relation = *taken;
  return for_lanes<2>(statement, [=](u64 a, u64 b) {
    s64 left = sort_key(type, a);
    s64 right = sort_key(type, b);
    // The position of the bit LESS, EQUAL or GREATER, found without a branch.
    u64 outcome = u64(left >= right) + u64(left > right);
    return (relation >> outcome) & 1;
  });
}

Step convert(Statement &statement, Type to) {
  Type from = statement.take_type();
  if (!statement.take("sat")) {
    return for_lanes<1>(statement, [=](u64 a) { return to.extend(from.extend(a)); });
  }
  s128 most = to.is_signed() ? to.mask() / 2 : to.mask();
  s128 least = to.is_signed() ? -most - 1 : 0;
  return for_lanes<1>(statement, [=](u64 a) {
    s128 value = from.is_signed() ? s128(s64(from.extend(a))) : s128(from.extend(a));
    return u64(std::clamp(value, least, most));
  });
}

Step decode_arithmetic(Statement &statement, Type type) {
  std::string_view name = statement.name;
  auto binary = [&](auto function) { return for_lanes<2>(statement, function); };
  auto is_less = [=](u64 a, u64 b) { return sort_key(type, a) < sort_key(type, b); };
  if (name == "addc" || name == "subc" || name == "madc" || statement.has("cc")) {
    return with_carry(statement, type);
  }
  if (name == "add") return binary(std::plus());
  if (name == "sub") return binary(std::minus());
  if (name == "mul" || name == "mad") return multiply(statement, type);
  if (name == "div" || name == "rem") return divide(statement, type);
  if (name == "neg") return for_lanes<1>(statement, std::negate());
  if (name == "abs") return for_lanes<1>(statement, [=](u64 a) { return is_less(a, 0) ? -a : a; });
  if (name == "min") return binary([=](u64 a, u64 b) { return is_less(a, b) ? a : b; });
  if (name == "max") return binary([=](u64 a, u64 b) { return is_less(a, b) ? b : a; });
  if (name == "setp") return compare(statement, type);
  if (name == "cvt") return convert(statement, type);
  return {};
}

// Bits

// shl and shr. Unlike on the CPU, a count may exceed the width.
Step shift(Statement &statement, Type type) {
  u64 width = type.bits;
  if (statement.name == "shl") {
    return for_lanes<2>(statement,
                        [=](u64 a, u64 b) { return u32(b) < width ? a << (b % 64) : 0; });
  }
  if (type.is_signed()) {
    return for_lanes<2>(
        statement, [=](u64 a, u64 b) { return s64(type.extend(a)) >> std::min<u64>(u32(b), 63); });
  }
  u64 mask = type.mask();
  return for_lanes<2>(statement,
                      [=](u64 a, u64 b) { return u32(b) < width ? (a & mask) >> (b % 64) : 0; });
}

u64 join_words(u32 low, u32 high) {
  return u64(high) << 32 | low;
}

Step funnel_shift(Statement &statement) {
  bool is_left = statement.require<bool>({{"l", true}, {"r", false}});
  bool clamps = statement.require<bool>({{"clamp", true}, {"wrap", false}});
  return for_lanes<3>(statement, [=](u32 low, u32 high, u32 wanted) {
    u32 count = clamps ? std::min(wanted, 32u) : wanted % 32;
    return join_words(low, high) >> (is_left ? 32 - count : count);
  });
}

Step extract_field(Statement &statement, Type type) {
  return for_lanes<3>(statement, [=](u64 value, u8 start, u8 length) -> u64 {
    if (length == 0) return 0;
    // The field may reach beyond the value, or even start there.
    int end = std::min(start + length, type.bits);
    u64 mask = low_bits(std::max(end - start, 0));
    u64 field = (value >> (start % 64)) & mask;
    bool is_negative = type.is_signed() && has_bit(value, end - 1);
    return is_negative ? field | ~mask : field;
  });
}

Step insert_field(Statement &statement, Type type) {
  return for_lanes<4>(statement, [=](u64 field, u64 value, u8 start, u8 length) {
    if (start >= type.bits) return value;
    u64 mask = low_bits(length) << start;
    return (value & ~mask) | ((field << start) & mask);
  });
}

Step find_top_bit(Statement &statement, Type type) {
  bool counts_from_top = statement.take("shiftamt");
  return for_lanes<1>(statement, [=](u64 a) -> u64 {
    int width = std::bit_width(a & type.mask());
    if (width == 0) return UINT32_MAX;
    return counts_from_top ? type.bits - width : width - 1;
  });
}

// Three bits of each selector choose a byte. The fourth bit asks for only the sign of that byte.
Step permute_bytes(Statement &statement) {
  return for_lanes<3>(statement, [](u32 low, u32 high, u64 selectors) {
    u64 result = 0;
    for (int i = 0; i < 4; i++) {
      u64 selector = selectors >> (4 * i);
      u8 byte = join_words(low, high) >> (8 * (selector % 8));
      if (has_bit(selector, 3)) byte = int8_t(byte) >> 7;
      result |= u64(byte) << (8 * i);
    }
    return result;
  });
}

Step apply_truth_table(Statement &statement) {
  return for_lanes<4>(statement, [](u64 a, u64 b, u64 c, u64 table) {
    u64 result = 0;
    for (int row = 0; row < 8; row++) {
      u64 matches = has_bit(row, 2) ? a : ~a;
      matches &= has_bit(row, 1) ? b : ~b;
      matches &= has_bit(row, 0) ? c : ~c;
      if (has_bit(table, row)) result |= matches;
    }
    return result;
  });
}

u64 reverse_bits(u64 value, int width) {
  u64 result = 0;
  for (int bit = 0; bit < width; bit++) {
    result = result << 1 | has_bit(value, bit);
  }
  return result;
}

Step decode_bits(Statement &statement, Type type) {
  std::string_view name = statement.name;
  auto unary = [&](auto function) { return for_lanes<1>(statement, function); };
  if (name == "and") return for_lanes<2>(statement, std::bit_and());
  if (name == "or") return for_lanes<2>(statement, std::bit_or());
  if (name == "xor") return for_lanes<2>(statement, std::bit_xor());
  if (name == "not") return unary(std::bit_not());
  if (name == "lop3") return apply_truth_table(statement);
  if (name == "shl" || name == "shr") return shift(statement, type);
  if (name == "shf") return funnel_shift(statement);
  if (name == "popc") return unary([=](u64 a) { return std::popcount(a & type.mask()); });
  if (name == "clz") {
    return unary([=](u64 a) { return type.bits - std::bit_width(a & type.mask()); });
  }
  if (name == "brev") return unary([=](u64 a) { return reverse_bits(a, type.bits); });
  if (name == "bfind" && !type.is_signed()) return find_top_bit(statement, type);
  if (name == "bfe") return extract_field(statement, type);
  if (name == "bfi") return insert_field(statement, type);
  if (name == "prmt") return permute_bytes(statement);
  return {};
}

// A mov may also join registers, or split a register.
Step move(Statement &statement, Type type) {
  std::vector<Register> to = statement.operands.at(0).registers;
  std::vector<Register> from = statement.operands.at(1).registers;
  if (to.size() == 1 && from.size() == 1) return for_lanes<1>(statement, [](u64 a) { return a; });
  u64 from_width = type.bits / from.size();
  u64 to_width = type.bits / to.size();
  u64 mask = low_bits(from_width);
  return [=](Warp &warp) {
    Lanes whole = {};
    for (size_t i = 0; i < from.size(); i++) {
      const Lanes &part = warp[from[i]];
      for (int lane = 0; lane < WARP; lane++) {
        whole[lane] |= (part[lane] & mask) << (i * from_width);
      }
    }
    for (size_t i = 0; i < to.size(); i++) {
      Lanes part;
      for (int lane = 0; lane < WARP; lane++) {
        part[lane] = whole[lane] >> (i * to_width);
      }
      warp.write(to[i], part);
    }
  };
}

}  // namespace

Step decode_integer(Statement &statement) {
  if (!statement.has_type()) return {};
  Type type = statement.take_type();
  // These two only copy bits, and so also serve floats.
  if (statement.name == "mov") return move(statement, type);
  if (statement.name == "selp") {
    return for_lanes<3>(statement, [](u64 a, u64 b, u64 c) { return c & 1 ? a : b; });
  }
  if (type.is_float()) return {};
  Step step = decode_arithmetic(statement, type);
  return step ? step : decode_bits(statement, type);
}
