#include "ptx/races.h"

#include "ptx/memory.h"

Stamps stamps;

void Stamps::begin_launch() {
  // No race spans two launches, so here the stamps can start again, long before they would wrap.
  if (next > settings().stamps / 2) {
    clear_shadows();
    next = 1;
  }
  launch = next;
}

void Stamps::begin_block() {
  block = next;
  since_barrier = next;
}

u32 Stamps::take() {
  if (next >= settings().stamps) {
    fail(CUDA_ERROR_LAUNCH_FAILED, "one launch has used up the stamps of the check for races");
  }
  return next++;
}

void fail_with_race(const char *own_access, const char *other_access, u64 address) {
  fail(CUDA_ERROR_LAUNCH_FAILED,
       "a race: a warp %s at %#lx what another warp %s, without a barrier between them", own_access,
       address, other_access);
}
