// The instructions of tensor cores: wmma, mma, ldmatrix and stmatrix. Products are exact, and are
// added one by one in f32.
#include "instructions/decode.h"
#include "instructions/formats.h"

namespace {

constexpr int ELEMENTS_MAX = 512;
constexpr int SIDE_MAX = 32;
// Of each row or column in memory.
constexpr int LINE_ALIGNMENT = 16;

enum Role { LEFT, RIGHT, ACCUMULATOR };
enum Family { MMA, WMMA };

struct Shape {
  int m;
  int n;
  int k;

  int rows(Role role) const { return role == RIGHT ? k : m; }
  int columns(Role role) const { return role == LEFT ? k : n; }
};

Shape take_shape(Statement &statement) {
  for (const std::string &option : statement.options) {
    Shape shape;
    if (sscanf(option.c_str(), "m%dn%dk%d", &shape.m, &shape.n, &shape.k) != 3) continue;
    if (shape.m > SIDE_MAX || shape.n > SIDE_MAX || shape.k > SIDE_MAX) break;
    statement.take(option);
    return shape;
  }
  unknown("this shape");
}

// A matrix in the registers of a warp. A slot is a register, or for 16 bits half a register.
class Fragment {
 public:
  Type type;
  int rows;
  int columns;

  Fragment(const Operand &operand, Type type, Shape shape, Role role, Family family)
      : type(type),
        rows(shape.rows(role)),
        columns(shape.columns(role)),
        registers(operand.registers) {
    if (!type.is_float() || type.bits > 32) unknown("this type of matrix");
    int capacity = slots() * WARP;
    // A fragment of wmma may have each element several times.
    bool fits = family == WMMA ? capacity >= size() : capacity == size() && shape.m == 16;
    if (!fits || size() > ELEMENTS_MAX) unknown("this shape of matrix");
    layout = shared_layout(role, family);
  }

  int size() const { return rows * columns; }

  // `matrix` has the bits of the elements, by rows.
  void read(const Warp &warp, u32 *matrix) const {
    int parts = slots_per_register();
    int distinct_slots = size() / WARP;
    for (int slot = 0; slot < distinct_slots; slot++) {
      const Lanes &from = warp[registers[slot / parts]];
      int shift = slot % parts * 16;
      for (int lane = 0; lane < WARP; lane++) {
        matrix[layout[slot * WARP + lane]] = u32(from[lane]) >> shift;
      }
    }
  }

  void write(Warp &warp, const u32 *matrix) const {
    const u16 *elements = layout;
    for (Register number : registers) {
      Lanes &to = warp.writable(number);
      for (int lane = 0; lane < WARP; lane++) {
        u32 bits = matrix[elements[lane]];
        to[lane] = type.bits == 32 ? bits : u16(bits) | matrix[elements[WARP + lane]] << 16;
      }
      elements += slots_per_register() * WARP;
    }
  }

  void read_values(const Warp &warp, float *values) const {
    u32 bits[ELEMENTS_MAX];
    read(warp, bits);
    if (type.bits == 16 && type.kind == Type::FLOAT) {
      for (int i = 0; i < size(); i++) {
        values[i] = from_f16(bits[i]);
      }
      return;
    }
    // The other formats are the upper bits of an f32.
    int shift = 32 - type.bits;
    u32 mask = type.kind == Type::TF32 ? TF32_MASK : UINT32_MAX;
    for (int i = 0; i < size(); i++) {
      values[i] = as_float((bits[i] << shift) & mask);
    }
  }

  // Sums are f16 or f32.
  void write_sums(Warp &warp, const float *sums) const {
    u32 bits[ELEMENTS_MAX];
    if (type.bits == 16) {
      for (int i = 0; i < size(); i++) {
        bits[i] = to_f16(sums[i]);
      }
    } else {
      memcpy(bits, sums, size() * sizeof(float));
    }
    write(warp, bits);
  }

 private:
  std::vector<Register> registers;
  // For each slot and lane: the number of the element in a matrix by rows.
  const u16 *layout;

  int slots_per_register() const { return type.bits == 16 ? 2 : 1; }
  int slots() const { return registers.size() * slots_per_register(); }

  // As PTX documents: a tile has eight lines, and four lanes share a line, each with a run of
  // neighbouring elements. The lines of the right factor are columns.
  int element_of_mma(Role role, int slot, int lane) const {
    int run = role == ACCUMULATOR ? 2 : slots_per_register();
    int line_length = 4 * run;
    int tile = slot / run;
    int line = lane / 4;
    int along = lane % 4 * run + slot % run;
    if (role == RIGHT) return (tile * line_length + along) * columns + line;
    int row = tile % 2 * 8 + line;
    int column = tile / 2 * line_length + along;
    return row * columns + column;
  }

  const u16 *shared_layout(Role role, Family family) const {
    static auto &layouts = *new std::map<std::array<int, 6>, std::vector<u16>>;
    std::vector<u16> &elements = layouts[{rows, columns, slots(), type.bits, role, family}];
    if (!elements.empty()) return elements.data();
    for (int i = 0; i < slots() * WARP; i++) {
      // PTX leaves the layout of wmma open, so programs must work with an arbitrary one.
      elements.push_back(family == WMMA ? i % size() : element_of_mma(role, i / WARP, i % WARP));
    }
    return elements.data();
  }
};

// Products

template <int N>
void add_products(Shape shape, const float *left, const float *right, float *sums) {
  for (int row = 0; row < shape.m; row++) {
    float line[N];
    memcpy(line, sums + row * N, sizeof line);
    for (int k = 0; k < shape.k; k++) {
      // If the compiler unrolled this loop first, the loop would not be vectorized.
#pragma GCC unroll 1
      for (int column = 0; column < N; column++) {
        line[column] += left[row * shape.k + k] * right[k * N + column];
      }
    }
    memcpy(sums + row * N, line, sizeof line);
  }
}

auto adder_for(Shape shape) {
  if (shape.n == 8) return &add_products<8>;
  if (shape.n == 16) return &add_products<16>;
  if (shape.n == 32) return &add_products<32>;
  unknown("this shape");
}

void take_orders_of_factors(Statement &statement, Family family) {
  if (family == WMMA) {
    // The two orders only concern the loads.
    statement.take_any({"row", "col"});
    statement.take_any({"row", "col"});
  } else if (!statement.take("row") || !statement.take("col")) {
    unknown("these layouts");
  }
}

// The type of each operand of a product.
std::vector<Type> take_types(Statement &statement) {
  std::vector<Type> types;
  while (statement.has_type()) {
    types.push_back(statement.take_type());
  }
  // wmma does not name the type of factors in f16.
  constexpr Type HALF{Type::FLOAT, 16};
  if (types.size() == 2) return {types.front(), HALF, HALF, types.back()};
  return types;
}

Step multiply(Statement &statement, Family family) {
  Shape shape = take_shape(statement);
  take_orders_of_factors(statement, family);
  std::vector<Type> types = take_types(statement);
  auto fragment = [&](int operand, Role role) {
    return Fragment(statement.operands.at(operand), types.at(operand), shape, role, family);
  };
  Fragment result = fragment(0, ACCUMULATOR);
  Fragment left = fragment(1, LEFT);
  Fragment right = fragment(2, RIGHT);
  Fragment addend = fragment(3, ACCUMULATOR);
  auto add = adder_for(shape);
  return [=](Warp &warp) {
    float left_values[ELEMENTS_MAX];
    float right_values[ELEMENTS_MAX];
    float sums[ELEMENTS_MAX];
    left.read_values(warp, left_values);
    right.read_values(warp, right_values);
    addend.read_values(warp, sums);
    add(shape, left_values, right_values, sums);
    result.write_sums(warp, sums);
  };
}

// wmma.load and wmma.store. A line is a row or a column, whichever is contiguous in memory.
struct MatrixTransfer {
  Fragment fragment;
  Address address;
  std::optional<Register> stride;
  bool is_by_rows;

  int lines() const { return is_by_rows ? fragment.rows : fragment.columns; }
  int length() const { return is_by_rows ? fragment.columns : fragment.rows; }
  int element(int line, int along) const {
    return is_by_rows ? line * fragment.columns + along : along * fragment.columns + line;
  }

  u64 line_address(const Warp &warp, int line, int lane = 0) const {
    u64 elements = stride ? u32(warp[*stride][lane]) : length();
    return address.in_lane(warp, lane) + line * elements * fragment.type.bytes();
  }

  void check_lanes_agree(const Warp &warp) const {
    for (int line : {0, 1}) {
      u64 expected = line_address(warp, line);
      for (int lane = 1; lane < WARP; lane++) {
        if (line_address(warp, line, lane) != expected) {
          fail(CUDA_ERROR_ILLEGAL_INSTRUCTION, "the lanes name different matrices");
        }
      }
    }
  }

  template <class T>
  void load_lines(Warp &warp) const {
    check_lanes_agree(warp);
    u32 matrix[ELEMENTS_MAX];
    T values[SIDE_MAX];
    for (int line = 0; line < lines(); line++) {
      load(warp, 0, line_address(warp, line), values, length() * sizeof(T), LINE_ALIGNMENT);
      for (int along = 0; along < length(); along++) {
        matrix[element(line, along)] = values[along];
      }
    }
    fragment.write(warp, matrix);
  }

  template <class T>
  void store_lines(Warp &warp) const {
    check_lanes_agree(warp);
    u32 matrix[ELEMENTS_MAX];
    T values[SIDE_MAX];
    fragment.read(warp, matrix);
    for (int line = 0; line < lines(); line++) {
      for (int along = 0; along < length(); along++) {
        values[along] = matrix[element(line, along)];
      }
      store(warp, 0, line_address(warp, line), values, length() * sizeof(T), LINE_ALIGNMENT);
    }
  }
};

MatrixTransfer take_transfer(Statement &statement, const Operand &matrix, const Operand &address) {
  auto role =
      statement.require<Role>({{"a", LEFT}, {"b", RIGHT}, {"c", ACCUMULATOR}, {"d", ACCUMULATOR}});
  Shape shape = take_shape(statement);
  return {
      .fragment = Fragment(matrix, statement.take_type(), shape, role, WMMA),
      .address = Address(address, take_space(statement)),
      .stride = statement.optional_operand(2),
      .is_by_rows = statement.require<bool>({{"row", true}, {"col", false}}),
  };
}

Step load_matrix(Statement &statement) {
  auto transfer = take_transfer(statement, statement.operands.at(0), statement.operands.at(1));
  if (transfer.fragment.type.bits == 16) return [=](Warp &warp) { transfer.load_lines<u16>(warp); };
  return [=](Warp &warp) { transfer.load_lines<u32>(warp); };
}

Step store_matrix(Statement &statement) {
  auto transfer = take_transfer(statement, statement.operands.at(1), statement.operands.at(0));
  if (transfer.fragment.type.bits == 16) {
    return [=](Warp &warp) { transfer.store_lines<u16>(warp); };
  }
  return [=](Warp &warp) { transfer.store_lines<u32>(warp); };
}

// ldmatrix and stmatrix move one tile for each register. Each lane gives the address of one row.
struct Tiles {
  static constexpr int SIDE = 8;
  static constexpr int ROW_BYTES = SIDE * sizeof(u16);

  bool is_transposed;
  u16 rows[WARP][SIDE];

  // The element in the lower (0) or upper (1) half of a lane's register.
  u16 &element(int tile, int lane, int half) {
    int row = lane / 4;
    int column = lane % 4 * 2 + half;
    if (is_transposed) std::swap(row, column);
    return rows[tile * SIDE + row][column];
  }
};

int take_tile_count(Statement &statement, const std::vector<Register> &registers) {
  if (!statement.take("m8n8") || !statement.take("b16")) unknown("this matrix");
  size_t count = statement.require<size_t>({{"x1", 1}, {"x2", 2}, {"x4", 4}});
  if (registers.size() != count) unknown("this number of values");
  return count;
}

Step load_tiles(Statement &statement) {
  std::vector<Register> registers = statement.operands.at(0).registers;
  Address address(statement.operands.at(1), take_space(statement));
  int count = take_tile_count(statement, registers);
  bool is_transposed = statement.take("trans");
  return [=](Warp &warp) {
    Tiles tiles{is_transposed};
    for (int row = 0; row < count * Tiles::SIDE; row++) {
      load(warp, row, address.in_lane(warp, row), tiles.rows[row], Tiles::ROW_BYTES,
           LINE_ALIGNMENT);
    }
    for (int tile = 0; tile < count; tile++) {
      Lanes &to = warp.writable(registers[tile]);
      for (int lane = 0; lane < WARP; lane++) {
        to[lane] = tiles.element(tile, lane, 0) | u32(tiles.element(tile, lane, 1)) << 16;
      }
    }
  };
}

Step store_tiles(Statement &statement) {
  Address address(statement.operands.at(0), take_space(statement));
  std::vector<Register> registers = statement.operands.at(1).registers;
  int count = take_tile_count(statement, registers);
  bool is_transposed = statement.take("trans");
  return [=](Warp &warp) {
    Tiles tiles{is_transposed};
    for (int tile = 0; tile < count; tile++) {
      const Lanes &from = warp[registers[tile]];
      for (int lane = 0; lane < WARP; lane++) {
        tiles.element(tile, lane, 0) = u16(from[lane]);
        tiles.element(tile, lane, 1) = u16(from[lane] >> 16);
      }
    }
    for (int row = 0; row < count * Tiles::SIDE; row++) {
      store(warp, row, address.in_lane(warp, row), tiles.rows[row], Tiles::ROW_BYTES,
            LINE_ALIGNMENT);
    }
  };
}

}  // namespace

Step decode_matrix(Statement &statement) {
  std::string_view name = statement.name;
  if (name != "wmma" && name != "mma" && name != "ldmatrix" && name != "stmatrix") return {};
  statement.take("sync");
  statement.take("aligned");
  statement.flow = Flow::GATHER;
  if (name == "ldmatrix") return load_tiles(statement);
  if (name == "stmatrix") return store_tiles(statement);
  if (name == "mma") return multiply(statement, MMA);
  if (statement.take("load")) return load_matrix(statement);
  if (statement.take("store")) return store_matrix(statement);
  if (statement.take("mma")) return multiply(statement, WMMA);
  unknown("this kind of wmma");
}
