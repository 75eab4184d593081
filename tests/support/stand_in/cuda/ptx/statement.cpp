#include "ptx/statement.h"

#include <algorithm>

std::optional<Type> type_named(std::string_view name) {
  static constexpr std::pair<std::string_view, Type> TYPES[] = {
      {"b8", {Type::BITS, 8}},       {"b16", {Type::BITS, 16}},
      {"b32", {Type::BITS, 32}},     {"b64", {Type::BITS, 64}},
      {"u8", {Type::UNSIGNED, 8}},   {"u16", {Type::UNSIGNED, 16}},
      {"u32", {Type::UNSIGNED, 32}}, {"u64", {Type::UNSIGNED, 64}},
      {"s8", {Type::SIGNED, 8}},     {"s16", {Type::SIGNED, 16}},
      {"s32", {Type::SIGNED, 32}},   {"s64", {Type::SIGNED, 64}},
      {"f16", {Type::FLOAT, 16}},    {"f16x2", {Type::FLOAT, 16, 2}},
      {"f32", {Type::FLOAT, 32}},    {"f64", {Type::FLOAT, 64}},
      {"bf16", {Type::BFLOAT, 16}},  {"bf16x2", {Type::BFLOAT, 16, 2}},
      {"tf32", {Type::TF32, 32}},    {"pred", {Type::PREDICATE, 1}},
  };
  for (const auto &[known, type] : TYPES) {
    if (known == name) return type;
  }
  return std::nullopt;
}

bool Statement::has(std::string_view option) const {
  return std::ranges::find(options, option) != options.end();
}

bool Statement::take(std::string_view option) {
  auto found = std::ranges::find(options, option);
  if (found == options.end()) return false;
  options.erase(found);
  return true;
}

bool Statement::take_any(std::initializer_list<const char *> names) {
  for (const char *option : names) {
    if (take(option)) return true;
  }
  return false;
}

bool Statement::has_type() const {
  return std::ranges::any_of(options, [](auto &option) { return type_named(option).has_value(); });
}

bool Statement::has_float_type() const {
  return std::ranges::any_of(options, [](auto &option) {
    std::optional<Type> type = type_named(option);
    return type && type->is_float();
  });
}

Type Statement::take_type() {
  for (const std::string &option : options) {
    std::optional<Type> type = type_named(option);
    if (!type) continue;
    take(option);
    return *type;
  }
  unknown("this type");
}

Register Statement::operator[](size_t operand) const {
  if (operand >= operands.size() || operands[operand].registers.size() != 1) {
    unknown("these operands");
  }
  return operands[operand].registers.front();
}

std::optional<Register> Statement::optional_operand(size_t operand) const {
  if (operand >= operands.size()) return std::nullopt;
  return (*this)[operand];
}
