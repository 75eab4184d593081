// The formats of floating-point numbers.
#pragma once
#include <cmath>

#include "ptx/statement.h"

// NVIDIA's GPUs have one NaN in each format below 64 bits.
constexpr u32 F32_NAN = 0x7fffffff;
constexpr u32 F16_NAN = 0x7fff;
constexpr u32 F16_SIGN = 0x8000;
constexpr u32 F16_INFINITY = 0x7c00;
constexpr u32 F16_LEAST_NORMAL = 0x400;
// The bits of an f32 that TF32 has.
constexpr u32 TF32_MASK = 0xffffe000;

struct Format {
  int digits;  // after the binary point
  int bias;    // exponents are from 1 - bias to bias
};

constexpr Format F16{10, 15};
constexpr Format BF16{7, 127};
constexpr Format TF32{10, 127};
constexpr Format F32{23, 127};
constexpr Format F64{52, 1023};

inline float as_float(u64 bits) {
  return std::bit_cast<float>(u32(bits));
}

inline double as_double(u64 bits) {
  return std::bit_cast<double>(bits);
}

inline u64 bits_of(float value) {
  return std::isnan(value) ? F32_NAN : std::bit_cast<u32>(value);
}

inline u64 bits_of(double value) {
  return std::bit_cast<u64>(value);
}

inline float from_bf16(u64 bits) {
  return as_float(bits << 16);
}

inline float from_f16(u32 bits) {
  constexpr u32 REBIAS = (F32.bias - F16.bias) << F32.digits;
  u32 magnitude = bits & (F16_SIGN - 1);
  u32 denormal = std::bit_cast<u32>(float(int(magnitude)) * 0x1p-24f);
  // Infinity and NaN have the largest exponent in both formats.
  u32 rebias = magnitude < F16_INFINITY ? REBIAS : 2 * REBIAS;
  u32 normal = (magnitude << (F32.digits - F16.digits)) + rebias;
  u32 sign = (bits & F16_SIGN) << 16;
  return as_float(sign | (magnitude < F16_LEAST_NORMAL ? denormal : normal));
}

inline double power_of_two(s64 exponent) {
  return as_double(u64(F64.bias + exponent) << F64.digits);
}

// Rounds in the current rounding mode.
inline float round_to(Format format, double value) {
  s64 exponent = s64(bits_of(std::fabs(value)) >> F64.digits) - F64.bias;
  s64 last_digit = std::max<s64>(exponent, 1 - format.bias) - format.digits;
  double rounded = std::nearbyint(value * power_of_two(-last_digit)) * power_of_two(last_digit);
  // Moved to the top of the range of f32, the number overflows as the mode demands: to infinity,
  // or to the largest number.
  double scale = power_of_two(F32.bias - format.bias);
  return float(float(rounded * scale) / scale);
}

inline u64 to_bf16(double value) {
  return bits_of(round_to(BF16, value)) >> 16;
}

inline u64 to_f16(double value) {
  constexpr u32 REBIAS = (F32.bias - F16.bias) << F16.digits;
  float rounded = round_to(F16, value);
  float size = std::fabs(rounded);
  bool is_denormal = size < 0x1p-14f;
  u32 denormal = int((is_denormal ? size : 0) * 0x1p24f);
  u32 normal = (std::bit_cast<u32>(size) >> (F32.digits - F16.digits)) - REBIAS;
  u32 magnitude = is_denormal ? denormal : std::min(normal, F16_INFINITY);
  u32 sign = (std::bit_cast<u32>(rounded) >> 16) & F16_SIGN;
  return std::isnan(value) ? F16_NAN : sign | magnitude;
}

inline double widen(Type type, u64 bits) {
  if (type.kind == Type::BFLOAT) return from_bf16(bits);
  if (type.kind == Type::TF32) return as_float(bits & TF32_MASK);
  if (type.bits == 16) return from_f16(bits);
  if (type.bits == 32) return as_float(bits);
  return as_double(bits);
}

inline u64 narrow(Type type, double value) {
  if (type.kind == Type::BFLOAT) return to_bf16(value);
  if (type.kind == Type::TF32) return bits_of(round_to(TF32, value)) & TF32_MASK;
  if (type.bits == 16) return to_f16(value);
  if (type.bits == 32) return bits_of(float(value));
  return bits_of(value);
}

inline u64 exponent_mask(Type type) {
  if (type.kind == Type::BFLOAT) return bits_of(INFINITY) >> 16;
  if (type.bits == 16) return F16_INFINITY;
  if (type.bits == 32) return bits_of(INFINITY);
  return bits_of(double(INFINITY));
}
