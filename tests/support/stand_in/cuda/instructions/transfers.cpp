// Loads, stores, asynchronous copies, and conversions of addresses.
#include <algorithm>

#include "instructions/decode.h"

Space take_space(Statement &statement) {
  auto space = statement.choose<Space>({{"shared", SHARED},
                                        {"shared::cta", SHARED},
                                        {"local", LOCAL},
                                        {"param", PARAMETER},
                                        {"global", GLOBAL},
                                        {"const", GLOBAL}});
  return space.value_or(GENERIC);
}

void ignore_ordering(Statement &statement) {
  statement.take_any({"weak", "relaxed", "acquire", "release", "acq_rel", "sc"});
  statement.take_any({"cta", "gpu", "gl", "sys"});
}

namespace {

// Whether all lanes name the same bytes, as they do for parameters and shapes.
bool is_uniform(const Warp &warp, const Address &address) {
  const Lanes &bases = warp[address.base];
  u64 differences = 0;
  for (int lane = 0; lane < WARP; lane++) {
    differences |= bases[lane] ^ bases[0];
  }
  // In local memory, each lane has bytes of its own at the same address.
  return differences == 0 && space_of(address.in_lane(warp, 0)) != LOCAL;
}

template <int COUNT>
std::array<Register, COUNT> registers_of(const Operand &operand) {
  if (operand.registers.size() != COUNT) unknown("this number of values");
  std::array<Register, COUNT> registers;
  std::copy_n(operand.registers.begin(), COUNT, registers.begin());
  return registers;
}

template <class T, int COUNT>
Step load_vector(Statement &statement, Type type) {
  auto to = registers_of<COUNT>(statement.operands.at(0));
  Address address(statement.operands.at(1), take_space(statement));
  return [=](Warp &warp) {
    constexpr int BYTES = COUNT * sizeof(T);
    Lanes results;
    if (is_uniform(warp, address)) {
      T vector[COUNT];
      load(warp, 0, address.in_lane(warp, 0), vector, BYTES, BYTES);
      for (int i = 0; i < COUNT; i++) {
        results.fill(type.extend(vector[i]));
        warp.write(to[i], results);
      }
      return;
    }
    T vectors[WARP][COUNT] = {};
    warp.each_active_lane([&](int lane) {
      load(warp, lane, address.in_lane(warp, lane), vectors[lane], BYTES, BYTES);
    });
    for (int i = 0; i < COUNT; i++) {
      for (int lane = 0; lane < WARP; lane++) {
        results[lane] = type.extend(vectors[lane][i]);
      }
      warp.write(to[i], results);
    }
  };
}

template <class T, int COUNT>
Step store_vector(Statement &statement) {
  Address address(statement.operands.at(0), take_space(statement));
  auto from = registers_of<COUNT>(statement.operands.at(1));
  return [=](Warp &warp) {
    constexpr int BYTES = COUNT * sizeof(T);
    T vectors[WARP][COUNT];
    for (int i = 0; i < COUNT; i++) {
      const Lanes &values = warp[from[i]];
      for (int lane = 0; lane < WARP; lane++) {
        vectors[lane][i] = T(values[lane]);
      }
    }
    warp.each_active_lane([&](int lane) {
      store(warp, lane, address.in_lane(warp, lane), vectors[lane], BYTES, BYTES);
    });
  };
}

template <class T, int COUNT>
Step transfer_vector(Statement &statement, Type type) {
  if (statement.name == "st") return store_vector<T, COUNT>(statement);
  return load_vector<T, COUNT>(statement, type);
}

template <class T>
Step transfer_elements(Statement &statement, Type type) {
  if (statement.take("v4")) return transfer_vector<T, 4>(statement, type);
  if (statement.take("v2")) return transfer_vector<T, 2>(statement, type);
  return transfer_vector<T, 1>(statement, type);
}

Step load_or_store(Statement &statement) {
  ignore_ordering(statement);
  // The emulator has no caches.
  statement.take("volatile");
  statement.take("nc");
  statement.take_any({"ca", "cg", "cs", "lu", "cv", "wb", "wt"});
  Type type = statement.take_type();
  switch (type.bytes()) {
    case 1:
      return transfer_elements<u8>(statement, type);
    case 2:
      return transfer_elements<u16>(statement, type);
    case 4:
      return transfer_elements<u32>(statement, type);
    case 8:
      return transfer_elements<u64>(statement, type);
    default:
      unknown("this type");
  }
}

// Delivers the copies of the active lanes, but for those in the last `kept` committed groups.
void finish_copies(Warp &warp, int kept) {
  auto is_due = [&](const PendingCopy &copy) {
    return has_bit(warp.active, copy.lane) && copy.group < warp.committed_groups[copy.lane] - kept;
  };
  for (const PendingCopy &copy : warp.copies) {
    if (is_due(copy)) store(warp, copy.lane, copy.to, copy.content, copy.bytes, copy.bytes);
  }
  std::erase_if(warp.copies, is_due);
}

// Also delivers the group that is not committed yet.
void finish_all_copies(Warp &warp) {
  finish_copies(warp, -1);
}

void commit_copies(Warp &warp) {
  warp.each_active_lane([&](int lane) { warp.committed_groups[lane]++; });
}

Step start_copy(Statement &statement) {
  bool is_global_to_shared = take_space(statement) == SHARED && statement.take("global");
  if (!is_global_to_shared || !statement.take_any({"ca", "cg"})) unknown("this kind of copy");
  statement.take_any({"L2::64B", "L2::128B", "L2::256B"});
  Address to(statement.operands.at(0), SHARED);
  Address from(statement.operands.at(1), GLOBAL);
  Register size = statement[2];
  // If the source is shorter, zeros fill the rest.
  Register source_size = statement.last_operand();
  return [=](Warp &warp) {
    warp.each_active_lane([&](int lane) {
      PendingCopy copy{.lane = lane,
                       .group = warp.committed_groups[lane],
                       .bytes = u32(warp[size][lane]),
                       .to = to.in_lane(warp, lane)};
      u32 bytes = warp[source_size][lane];
      if (copy.bytes > sizeof copy.content || bytes > copy.bytes) {
        fail(CUDA_ERROR_ILLEGAL_INSTRUCTION, "reads %u bytes for a copy of %u", bytes, copy.bytes);
      }
      if (bytes) load(warp, lane, from.in_lane(warp, lane), copy.content, bytes, copy.bytes);
      warp.copies.push_back(copy);
    });
  };
}

// A copy arrives as late as PTX allows, so a missing wait shows.
Step copy_asynchronously(Statement &statement) {
  if (statement.take("commit_group")) return commit_copies;
  if (statement.take("wait_all")) return finish_all_copies;
  if (statement.take("wait_group")) {
    Register kept = statement[0];
    return [=](Warp &warp) { finish_copies(warp, warp[kept][0]); };
  }
  // The barrier expects one more arrival, which comes when the copies are done: here at once.
  if (statement.take("mbarrier") && statement.take("arrive")) {
    take_space(statement);
    statement.take("b64");
    return finish_all_copies;
  }
  return start_copy(statement);
}

Step convert_address(Statement &statement) {
  bool is_from_generic = statement.take("to");
  if (take_space(statement) != SHARED) return for_lanes<1>(statement, [](u64 a) { return a; });
  if (is_from_generic) return for_lanes<1>(statement, [](u64 a) { return a - start_of(SHARED); });
  return for_lanes<1>(statement, [](u32 a) { return start_of(SHARED) + a; });
}

}  // namespace

Step decode_transfer(Statement &statement) {
  std::string_view name = statement.name;
  if (name == "ld" || name == "ldu" || name == "st") return load_or_store(statement);
  if (name == "cp" && statement.take("async")) return copy_asynchronously(statement);
  if (name == "cvta" && statement.take("u64")) return convert_address(statement);
  if (name == "isspacep") {
    Space space = take_space(statement);
    return for_lanes<1>(statement, [=](u64 address) { return space_of(address) == space; });
  }
  return {};
}
