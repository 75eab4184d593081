// Streams and events.
//
// Work is only queued until a thread waits for the work. Then the streams go in a random order, as
// far as their events allow. So a missing wait changes the results with some seed.
#include <unistd.h>

#include <algorithm>
#include <deque>
#include <memory>
#include <numeric>

#include "driver/driver.h"

// The point in a stream after a number of operations.
struct Marker {
  size_t stream = 0;
  u64 operations = 0;
};

struct CUevent_st {
  Marker marker;
  u64 launches = 0;  // of the process, before the event was recorded
  // Of the process, when the event happened. The queue may outlive the event.
  std::shared_ptr<u64> instructions;
};

namespace {

// The clock of events. Even a launch that is left out takes time.
constexpr double LAUNCH_MILLISECONDS = 1e-3;
constexpr double INSTRUCTION_MILLISECONDS = 1e-6;

struct Operation {
  Work work;
  Marker after;
};

struct Stream {
  std::deque<Operation> queue;
  u64 done = 0;
};

// Streams are never removed, because events may still name them.
auto &streams = *new std::deque<Stream>(1);
u64 launches = 0;
u64 instructions = 0;
pid_t launching_thread = 0;

Stream &stream_numbered(size_t number) {
  if (number >= streams.size()) fail(CUDA_ERROR_INVALID_HANDLE, "there is no stream %zu", number);
  return streams[number];
}

void push(CUstream stream, Operation operation) {
  if (!only_counts()) stream_numbered(number_of(stream)).queue.push_back(std::move(operation));
}

Marker end_of(size_t number) {
  const Stream &stream = stream_numbered(number);
  return {number, stream.done + stream.queue.size()};
}

bool is_reached(Marker marker) {
  return streams[marker.stream].done >= marker.operations;
}

bool can_advance(size_t number) {
  const Stream &stream = streams[number];
  return !stream.queue.empty() && is_reached(stream.queue.front().after);
}

// Streams before the marker's stream in the random order run ahead. The others only run while the
// marker's stream is blocked.
void run_until(Marker marker) {
  if (is_reached(marker)) return;
  std::vector<size_t> order(streams.size());
  std::iota(order.begin(), order.end(), 0);
  std::shuffle(order.begin(), order.end(), Random());
  while (!is_reached(marker)) {
    // An operation only waits for older operations, so some stream can always advance.
    Stream &stream = streams[*std::ranges::find_if(order, can_advance)];
    Work work = std::move(stream.queue.front().work);
    stream.queue.pop_front();
    stream.done++;
    if (work) work();
  }
}

// Records how many later kernels keep the GPU busy during a wait. The waits of threads in the
// background delay nothing, and are left out.
void record_wait(u64 awaited_launches) {
  if (gettid() == launching_thread || gettid() == getpid()) {
    record(formatted("wait %lu", launches - awaited_launches));
  }
}

double milliseconds_at(const CUevent_st &event) {
  if (!event.instructions) fail(CUDA_ERROR_INVALID_HANDLE, "an event was never recorded");
  if (!is_reached(event.marker)) fail(CUDA_ERROR_NOT_READY, "an event has not happened");
  return event.launches * LAUNCH_MILLISECONDS + *event.instructions * INSTRUCTION_MILLISECONDS;
}

}  // namespace

void enqueue(CUstream stream, Work work) {
  push(stream, {.work = std::move(work)});
}

void finish_stream(CUstream stream) {
  run_until(end_of(number_of(stream)));
}

void finish_all_streams() {
  for (size_t number = 0; number < streams.size(); number++) {
    run_until(end_of(number));
  }
}

void count_launch() {
  launches++;
  launching_thread = gettid();
}

void count_instructions(u64 count) {
  instructions += count;
}

CUresult cuStreamCreate(CUstream *stream, unsigned) {
  return call([&] {
    *stream = reinterpret_cast<CUstream>(streams.size());
    streams.emplace_back();
  });
}

CUresult cuStreamDestroy(CUstream) {
  return CUDA_SUCCESS;
}

CUresult cuStreamWaitEvent(CUstream stream, CUevent event, unsigned) {
  return call([&] { push(stream, {.after = event->marker}); });
}

CUresult cuStreamSynchronize(CUstream stream) {
  return call([&] {
    record_wait(launches);
    finish_stream(stream);
  });
}

CUresult cuCtxSynchronize() {
  return call([] {
    record_wait(launches);
    finish_all_streams();
  });
}

CUresult cuEventCreate(CUevent *event, unsigned) {
  *event = new CUevent_st;
  return CUDA_SUCCESS;
}

CUresult cuEventDestroy(CUevent event) {
  delete event;
  return CUDA_SUCCESS;
}

CUresult cuEventRecord(CUevent event, CUstream stream) {
  return call([&] {
    auto count = std::make_shared<u64>();
    enqueue(stream, [count] { *count = instructions; });
    *event = {.marker = end_of(number_of(stream)), .launches = launches, .instructions = count};
  });
}

CUresult cuEventSynchronize(CUevent event) {
  return call([&] {
    record_wait(event->launches);
    run_until(event->marker);
  });
}

CUresult cuEventElapsedTime(float *milliseconds, CUevent start, CUevent end) {
  return call([&] { *milliseconds = milliseconds_at(*end) - milliseconds_at(*start); });
}

// Drivers before CUDA 12.8 lack this call, which cudarc makes if it is built for CUDA 13.
CUresult cuEventElapsedTime_v2(float *milliseconds, CUevent start, CUevent end) {
  int version;
  cuDriverGetVersion(&version);
  if (version >= 12080) return cuEventElapsedTime(milliseconds, start, end);
  return call([] { fail(CUDA_ERROR_NOT_SUPPORTED, "this driver lacks cuEventElapsedTime_v2"); });
}
