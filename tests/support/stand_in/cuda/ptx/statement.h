// An instruction as it is written, such as "add.rn.f32 %f1, %f2, %f3".
#pragma once
#include <optional>
#include <string_view>

#include "ptx/kernel.h"

struct Type {
  enum Kind { BITS, UNSIGNED, SIGNED, PREDICATE, FLOAT, BFLOAT, TF32 };

  Kind kind;
  int bits;
  int count = 1;  // 2 for f16x2 and bf16x2

  bool is_float() const { return kind >= FLOAT; }
  bool is_signed() const { return kind == SIGNED; }
  int bytes() const { return bits * count / 8; }
  u64 mask() const { return UINT64_MAX >> (64 - bits); }

  // The integer in the low bits of a register, extended to 64 bits.
  u64 extend(u64 value) const {
    u64 sign = u64(is_signed()) << (bits - 1);
    return ((value & mask()) ^ sign) - sign;
  }
};

std::optional<Type> type_named(std::string_view name);

struct Operand {
  std::vector<Register> registers;  // several for {a, b} and a|b
  s64 offset = 0;                   // of [a+4]
};

// Options that exclude each other, and what each one means.
template <class T>
using Choices = std::initializer_list<std::pair<const char *, T>>;

// A decoder takes the options that it implements. An option that is left over is an error.
struct Statement {
  std::string name;
  std::vector<std::string> options;
  std::vector<Operand> operands;
  // A decoder may set these two.
  Flow flow = Flow::NEXT;
  std::optional<Register> members;  // for GATHER, unless the whole warp takes part

  bool has(std::string_view option) const;
  bool take(std::string_view option);
  // Takes the first of these options that the statement has.
  bool take_any(std::initializer_list<const char *> names);

  template <class T>
  std::optional<T> choose(Choices<T> choices) {
    for (auto [option, meaning] : choices) {
      if (take(option)) return meaning;
    }
    return std::nullopt;
  }

  template <class T>
  T require(Choices<T> choices) {
    std::optional<T> meaning = choose(choices);
    if (!meaning) unknown("this kind of " + name);
    return *meaning;
  }

  bool has_type() const;
  bool has_float_type() const;
  Type take_type();

  // The only register of an operand.
  Register operator[](size_t operand) const;
  std::optional<Register> optional_operand(size_t operand) const;
  Register last_operand() const { return (*this)[operands.size() - 1]; }
};
