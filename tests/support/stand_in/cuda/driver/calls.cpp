// The frame of each call: the lock, errors, and the records in STAND_IN_FOLDER.
#include <fcntl.h>
#include <unistd.h>

#include <mutex>

#include "driver/driver.h"

namespace {

std::mutex driver_lock;
int calls_file = -1;
// As in CUDA, all calls fail once a kernel has failed.
CUresult sticky_error = CUDA_SUCCESS;

int open_own_file(const char *extension) {
  std::string path = formatted("%s/%d.%s", settings().folder.c_str(), getpid(), extension);
  return open(path.c_str(), O_WRONLY | O_CREAT | O_APPEND | O_CLOEXEC, 0600);
}

void write_line(int file, std::string line) {
  line += '\n';
  if (write(file, line.data(), line.size()) != ssize_t(line.size())) {
    perror("stand-in for CUDA: cannot write to STAND_IN_FOLDER");
    abort();
  }
}

void report(const Fault &fault) {
  fprintf(stderr, "stand-in for CUDA: %s\n", fault.text.c_str());
  // A fault in the settings comes before there are records.
  if (calls_file < 0) return;
  int file = open_own_file("faults");
  write_line(file, fault.text);
  close(file);
}

// Whether a correct program may get this result.
bool is_ordinary(CUresult code) {
  return code == CUDA_ERROR_OUT_OF_MEMORY || code == CUDA_ERROR_NO_DEVICE ||
         code == CUDA_ERROR_NOT_READY;
}

bool is_error_of_kernel(CUresult code) {
  return code >= CUDA_ERROR_ILLEGAL_ADDRESS && code <= CUDA_ERROR_LAUNCH_FAILED;
}

}  // namespace

CUresult call(const Work &body) {
  std::lock_guard lock(driver_lock);
  if (sticky_error != CUDA_SUCCESS) return sticky_error;
  try {
    body();
    return CUDA_SUCCESS;
  } catch (const Fault &fault) {
    if (!is_ordinary(fault.code)) report(fault);
    if (is_error_of_kernel(fault.code)) sticky_error = fault.code;
    return fault.code;
  }
}

void open_records() {
  calls_file = open_own_file("calls");
  if (calls_file < 0) fail(CUDA_ERROR_OPERATING_SYSTEM, "cannot write to STAND_IN_FOLDER: %m");
}

void record(std::string line) {
  write_line(calls_file, std::move(line));
}

std::string hexadecimal(const void *bytes, size_t count) {
  constexpr char DIGITS[] = "0123456789abcdef";
  std::string text(2 * count, '0');
  for (size_t i = 0; i < count; i++) {
    u8 byte = static_cast<const u8 *>(bytes)[i];
    text[2 * i] = DIGITS[byte / 16];
    text[2 * i + 1] = DIGITS[byte % 16];
  }
  return text;
}

CUresult cuGetErrorName(CUresult, const char **text) {
  *text = "CUDA_ERROR";
  return CUDA_SUCCESS;
}

CUresult cuGetErrorString(CUresult, const char **text) {
  *text = "error of the stand-in";
  return CUDA_SUCCESS;
}
