#include "common.h"

#include <cstdarg>
#include <random>

namespace {

std::string format_list(const char *format, va_list arguments) {
  char *text;
  if (vasprintf(&text, format, arguments) < 0) abort();
  std::string result = text;
  free(text);
  return result;
}

u64 read_number(const char *name, u64 otherwise) {
  const char *text = getenv(name);
  return text ? strtoull(text, nullptr, 10) : otherwise;
}

Blocks read_blocks() {
  const char *text = getenv("STAND_IN_BLOCKS");
  if (!text || !strcmp(text, "all")) return Blocks::ALL;
  if (!strcmp(text, "ends")) return Blocks::ENDS;
  if (!strcmp(text, "none")) return Blocks::NONE;
  fail(CUDA_ERROR_INVALID_VALUE, "STAND_IN_BLOCKS is '%s', but must be all, ends or none", text);
}

Settings read_settings() {
  const char *folder = getenv("STAND_IN_FOLDER");
  if (!folder) fail(CUDA_ERROR_INVALID_VALUE, "STAND_IN_FOLDER is not set");
  return {
      .folder = folder,
      .blocks = read_blocks(),
      .checks_races = read_number("STAND_IN_RACES", 1) != 0,
      .stamps = u32(read_number("STAND_IN_STAMPS", UINT32_MAX)),
      .seed = read_number("STAND_IN_SEED", 0),
      .bytes_of_other_processes = read_number("STAND_IN_USED_MIB", 0) << 20,
  };
}

}  // namespace

std::string formatted(const char *format, ...) {
  va_list arguments;
  va_start(arguments, format);
  std::string text = format_list(format, arguments);
  va_end(arguments);
  return text;
}

void fail(CUresult code, const char *format, ...) {
  va_list arguments;
  va_start(arguments, format);
  std::string text = format_list(format, arguments);
  va_end(arguments);
  throw Fault{code, text};
}

void unknown(const std::string &what) {
  fail(CUDA_ERROR_INVALID_PTX, "the emulator does not know %s", what.c_str());
}

const Settings &settings() {
  static const Settings &all = *new Settings(read_settings());
  return all;
}

u64 Random::operator()() {
  static std::mt19937_64 generator(settings().seed);
  return generator();
}
