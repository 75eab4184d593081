// What the calls of libcuda.so share.
#pragma once
#include <functional>

#include "common.h"

using Work = std::function<void()>;

// calls.cpp

// Runs the body of a call under the driver's lock, and turns a fault into the call's result.
CUresult call(const Work &body);
void open_records();
// Adds a line to PID.calls.
void record(std::string line);
std::string hexadecimal(const void *bytes, size_t count);

// devices.cpp

// An attribute of the opened device.
u64 device_limit(CUdevice_attribute attribute);
u64 total_bytes();

// memory.cpp

u64 available_bytes();

// streams.cpp

// The handle of a stream is its number. The default stream has number 0.
inline size_t number_of(CUstream stream) {
  return reinterpret_cast<size_t>(stream);
}

// If the driver only counts, the work is dropped.
void enqueue(CUstream stream, Work work);
void finish_stream(CUstream stream);
void finish_all_streams();
void count_launch();
void count_instructions(u64 count);
