// What all parts of the emulator use: faults and settings.
//
// Global state is made with `new` and never destroyed, because threads may still call the driver
// while their process ends.
#pragma once
// The library exports only the calls that NVIDIA's header declares.
#pragma GCC visibility push(default)
#include <cuda.h>
#pragma GCC visibility pop

#include <cstdint>
#include <cstring>
#include <string>

using u8 = uint8_t;
using u16 = uint16_t;
using u32 = uint32_t;
using u64 = uint64_t;
using s64 = int64_t;

// The exception that ends a call of the driver.
struct Fault {
  CUresult code;
  std::string text;
};

[[gnu::format(printf, 1, 2)]] std::string formatted(const char *format, ...);
[[noreturn, gnu::format(printf, 2, 3)]] void fail(CUresult code, const char *format, ...);
// Refuses PTX that the emulator does not implement.
[[noreturn]] void unknown(const std::string &what);

enum class Blocks { ALL, ENDS, NONE };

// README.md describes the variables from which these come.
struct Settings {
  std::string folder;
  Blocks blocks;
  bool checks_races;
  u32 stamps;
  u64 seed;
  u64 bytes_of_other_processes;
};

const Settings &settings();

inline bool only_counts() {
  return settings().blocks == Blocks::NONE;
}

// The seeded generator of all random orders, for std::shuffle.
struct Random {
  using result_type = u64;
  static constexpr u64 min() { return 0; }
  static constexpr u64 max() { return UINT64_MAX; }
  u64 operator()();
};
