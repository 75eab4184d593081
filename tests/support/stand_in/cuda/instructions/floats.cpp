// Instructions on floating-point numbers. Those that PTX only requires to be approximate get the
// C library's result.
#include <cfenv>

#include "instructions/decode.h"
#include "instructions/formats.h"

namespace {

constexpr Type SINGLE{Type::FLOAT, 32};

int take_rounding(Statement &statement) {
  auto mode = statement.choose<int>(
      {{"rn", FE_TONEAREST}, {"rz", FE_TOWARDZERO}, {"rm", FE_DOWNWARD}, {"rp", FE_UPWARD}});
  return mode.value_or(FE_TONEAREST);
}

Step with_rounding(int mode, Step step) {
  if (mode == FE_TONEAREST) return step;
  return [=](Warp &warp) {
    fesetround(mode);
    step(warp);
    fesetround(FE_TONEAREST);
  };
}

// What the options .ftz, .sat and .relu do to a value.
struct Modifiers {
  bool flushes;
  bool saturates;
  bool rectifies;

  explicit Modifiers(Statement &statement)
      : flushes(statement.take("ftz")),
        saturates(statement.take("sat")),
        rectifies(statement.take("relu")) {}

  bool any() const { return flushes || saturates || rectifies; }

  u64 flush(Type type, u64 bits) const {
    bool is_denormal = (bits & exponent_mask(type)) == 0;
    u64 sign = bits & (u64(1) << (type.bits - 1));
    return flushes && is_denormal ? sign : bits;
  }

  template <class T>
  T clamp(T value) const {
    // Saturation turns a NaN into zero.
    if (saturates) return value > 0 ? std::min<T>(value, 1) : 0;
    return rectifies && value < 0 ? 0 : value;
  }

  double read(Type type, u64 bits) const { return widen(type, flush(type, bits)); }
};

// Arithmetic

template <size_t INPUTS, class F>
Step compute_singles(Statement &statement, Modifiers modifiers, F function) {
  if (!modifiers.any()) {
    return for_lanes<INPUTS>(
        statement, [=](auto... inputs) { return bits_of(float(function(as_float(inputs)...))); });
  }
  return for_lanes<INPUTS>(statement, [=](auto... inputs) {
    float value = function(as_float(modifiers.flush(SINGLE, inputs))...);
    return modifiers.flush(SINGLE, bits_of(modifiers.clamp(value)));
  });
}

// Numbers of 16 bits are also computed as doubles, and then rounded.
template <size_t INPUTS, class F>
Step compute_doubles(Statement &statement, Type type, Modifiers modifiers, F function) {
  return for_lanes<INPUTS>(statement, [=](auto... inputs) {
    u64 result = 0;
    for (int part = 0; part < type.count; part++) {
      int shift = part * type.bits;
      double value = function(modifiers.read(type, inputs >> shift)...);
      result |= modifiers.flush(type, narrow(type, modifiers.clamp(value))) << shift;
    }
    return result;
  });
}

template <size_t INPUTS, class F>
Step compute(Statement &statement, F function) {
  Type type = statement.take_type();
  Modifiers modifiers(statement);
  int mode = take_rounding(statement);
  statement.take_any({"approx", "full"});
  if (type.bits == 32) {
    return with_rounding(mode, compute_singles<INPUTS>(statement, modifiers, function));
  }
  return with_rounding(mode, compute_doubles<INPUTS>(statement, type, modifiers, function));
}

Step min_or_max(Statement &statement) {
  bool is_max = statement.name == "max";
  bool keeps_nan = statement.take("NaN");
  return compute<2>(statement, [=](auto a, auto b) {
    if (std::isnan(a)) return keeps_nan ? a : b;
    if (std::isnan(b)) return keeps_nan ? b : a;
    // -0 counts as less than +0.
    bool is_less = a < b || (a == b && std::signbit(a));
    return is_less == is_max ? b : a;
  });
}

// Comparisons

u64 take_relation(Statement &statement) {
  std::optional<u64> ordered = take_ordered_relation(statement);
  if (ordered) return *ordered;
  return statement.require<u64>({{"num", LESS | EQUAL | GREATER},
                                 {"nan", UNORDERED},
                                 {"ltu", UNORDERED | LESS},
                                 {"leu", UNORDERED | LESS | EQUAL},
                                 {"equ", UNORDERED | EQUAL},
                                 {"neu", UNORDERED | LESS | GREATER},
                                 {"geu", UNORDERED | GREATER | EQUAL},
                                 {"gtu", UNORDERED | GREATER}});
}

template <class T>
u64 outcome(T a, T b) {
  if (a < b) return LESS;
  if (a == b) return EQUAL;
  if (a > b) return GREATER;
  return UNORDERED;
}

struct Comparison {
  u64 relation;
  Type type;
  Modifiers modifiers;

  explicit Comparison(Statement &statement)
      : relation(take_relation(statement)), type(statement.take_type()), modifiers(statement) {}

  // `part` is 1 for the upper halves of two pairs.
  bool holds(u64 a, u64 b, int part) const {
    int shift = part * type.bits;
    return relation & outcome(modifiers.read(type, a >> shift), modifiers.read(type, b >> shift));
  }
};

Step set_predicate(Statement &statement) {
  Comparison comparison(statement);
  if (comparison.type.bits == 32 && !comparison.modifiers.any()) {
    u64 relation = comparison.relation;
    return for_lanes<2>(statement, [=](u64 a, u64 b) {
      return (relation & outcome(as_float(a), as_float(b))) != 0;
    });
  }
  // A comparison of pairs sets two predicates.
  std::vector<Register> predicates = statement.operands.at(0).registers;
  if (int(predicates.size()) != comparison.type.count) unknown("these operands");
  std::vector<Step> steps;
  for (int part = 0; part < comparison.type.count; part++) {
    statement.operands[0].registers = {predicates[part]};
    auto holds = [=](u64 a, u64 b) { return comparison.holds(a, b, part); };
    steps.push_back(for_lanes<2>(statement, holds));
  }
  return [=](Warp &warp) {
    for (const Step &step : steps) {
      step(warp);
    }
  };
}

// Truth is 1 as a float, and all ones as an integer.
Step set_number(Statement &statement) {
  Type to = statement.take_type();
  Comparison comparison(statement);
  if (!comparison.type.is_float()) unknown("this comparison of integers");
  bool is_pair = comparison.type.count == 2;
  u64 all_ones = is_pair ? UINT16_MAX : UINT64_MAX;
  u64 truth = to.is_float() ? narrow(to, 1) : all_ones;
  return for_lanes<2>(statement, [=](u64 a, u64 b) {
    u64 result = comparison.holds(a, b, 0) ? truth : 0;
    if (is_pair && comparison.holds(a, b, 1)) result |= truth << 16;
    return result;
  });
}

// Conversions. In these, .ftz only concerns f32.

struct Conversion {
  Type to;
  Type from;
  Modifiers modifiers;
  bool makes_whole;

  double read(u64 bits) const {
    return from.bits == 32 ? modifiers.read(from, bits) : widen(from, bits);
  }

  u64 to_float(u64 bits) const {
    double value = read(bits);
    if (makes_whole) value = std::nearbyint(value);
    u64 result = narrow(to, modifiers.clamp(value));
    return to.bits == 32 ? modifiers.flush(to, result) : result;
  }

  u64 to_integer(u64 bits) const {
    double value = std::nearbyint(read(bits));
    if (std::isnan(value)) {
      // PTX gives only the top bit if either type has 64 bits.
      bool is_wide = from.bits == 64 || to.bits == 64;
      return is_wide ? to.extend(u64(1) << (to.bits - 1)) : 0;
    }
    int value_bits = to.is_signed() ? to.bits - 1 : to.bits;
    double end = power_of_two(value_bits);
    if (value >= end) return UINT64_MAX >> (64 - value_bits);
    if (to.is_signed()) return s64(std::max(value, -end));
    return u64(std::max(value, 0.0));
  }

  template <class T>
  T read_integer(u64 bits) const {
    return from.is_signed() ? T(s64(from.extend(bits))) : T(from.extend(bits));
  }
};

Step convert_integer(Statement &statement, Conversion conversion) {
  if (conversion.modifiers.any()) unknown("these options for the conversion of an integer");
  // By way of a double, a large integer would be rounded twice.
  if (conversion.to.bits == 32) {
    return for_lanes<1>(statement,
                        [=](u64 a) { return bits_of(conversion.read_integer<float>(a)); });
  }
  return for_lanes<1>(
      statement, [=](u64 a) { return narrow(conversion.to, conversion.read_integer<double>(a)); });
}

u64 to_tf32_with_ties_away(u64 bits) {
  constexpr u32 HALF_OF_LAST_DIGIT = 1 << (F32.digits - TF32.digits - 1);
  u32 rounded = std::isnan(as_float(bits)) ? F32_NAN : u32(bits) + HALF_OF_LAST_DIGIT;
  return rounded & TF32_MASK;
}

Step convert_float(Statement &statement, Conversion conversion) {
  Type to = conversion.to;
  Type from = conversion.from;
  auto unary = [&](auto function) { return for_lanes<1>(statement, function); };
  if (!to.is_float()) return unary([=](u64 a) { return conversion.to_integer(a); });
  if (to.kind == Type::TF32 && statement.take("rna")) {
    return unary([](u64 a) { return to_tf32_with_ties_away(a); });
  }
  if (to.count == 2) {
    return for_lanes<2>(statement, [=](u64 high, u64 low) {
      return conversion.to_float(high) << 16 | conversion.to_float(low);
    });
  }
  // The frequent conversions get loops of their own, which the compiler can vectorize.
  bool is_plain = !conversion.modifiers.any() && !conversion.makes_whole;
  if (is_plain && from.bits == 16 && to.bits == 32) {
    if (from.kind == Type::BFLOAT) return unary([](u64 a) { return bits_of(from_bf16(a)); });
    return unary([](u64 a) { return bits_of(from_f16(a)); });
  }
  if (is_plain && from.bits == 32 && to.bits == 16) {
    if (to.kind == Type::BFLOAT) return unary([](u64 a) { return to_bf16(as_float(a)); });
    return unary([](u64 a) { return to_f16(as_float(a)); });
  }
  return unary([=](u64 a) { return conversion.to_float(a); });
}

Step convert(Statement &statement) {
  Type to = statement.take_type();
  Type from = statement.take_type();
  auto to_whole = statement.choose<int>(
      {{"rni", FE_TONEAREST}, {"rzi", FE_TOWARDZERO}, {"rmi", FE_DOWNWARD}, {"rpi", FE_UPWARD}});
  int mode = to_whole ? *to_whole : take_rounding(statement);
  Conversion conversion{to, from, Modifiers(statement), to_whole.has_value()};
  if (from.is_float()) return with_rounding(mode, convert_float(statement, conversion));
  return with_rounding(mode, convert_integer(statement, conversion));
}

}  // namespace

Step decode_float(Statement &statement) {
  if (!statement.has_float_type()) return {};
  std::string_view name = statement.name;
  auto unary = [&](auto function) { return compute<1>(statement, function); };
  auto binary = [&](auto function) { return compute<2>(statement, function); };
  if (name == "add") return binary(std::plus());
  if (name == "sub") return binary(std::minus());
  if (name == "mul") return binary(std::multiplies());
  if (name == "div") return binary(std::divides());
  if (name == "fma" || name == "mad") {
    return compute<3>(statement, [](auto a, auto b, auto c) { return std::fma(a, b, c); });
  }
  if (name == "copysign") return binary([](auto a, auto b) { return std::copysign(b, a); });
  if (name == "neg") return unary(std::negate());
  if (name == "abs") return unary([](auto a) { return std::fabs(a); });
  if (name == "rcp") return unary([](auto a) { return 1 / a; });
  if (name == "sqrt") return unary([](auto a) { return std::sqrt(a); });
  if (name == "rsqrt") return unary([](double a) { return 1 / std::sqrt(a); });
  if (name == "ex2") return unary([](auto a) { return std::exp2(a); });
  if (name == "lg2") return unary([](auto a) { return std::log2(a); });
  if (name == "sin") return unary([](auto a) { return std::sin(a); });
  if (name == "cos") return unary([](auto a) { return std::cos(a); });
  if (name == "tanh") return unary([](auto a) { return std::tanh(a); });
  if (name == "min" || name == "max") return min_or_max(statement);
  if (name == "setp") return set_predicate(statement);
  if (name == "set") return set_number(statement);
  if (name == "cvt") return convert(statement);
  return {};
}
