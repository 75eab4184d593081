// Turns the body of each kernel into instructions. A call is replaced by the function's body.
#include <deque>
#include <stdexcept>
#include <unordered_map>

#include "instructions/decode.h"
#include "ptx/parse.h"

namespace {

// A declared register only gets a number at its first use.
constexpr Register UNUSED = INT32_MAX;
// The first constant: the address of dynamic shared memory, which follows all static variables.
constexpr Register DYNAMIC_SHARED = ~0;
constexpr int CALL_DEPTH_MAX = 32;
constexpr char RETURN_LABEL[] = "end of the function";

// A branch whose label is still to be found.
struct OpenBranch {
  size_t position;
  std::string label;
};

struct Scope {
  bool is_function = false;
  std::unordered_map<std::string, Register> names;
  std::unordered_map<std::string, int> labels;
  std::vector<OpenBranch> branches;
};

// Such as "@!%p1".
struct Guard {
  Register condition;
  bool negated = false;
};

// Appends a variable to a space of which `used` bytes are taken. Returns the variable's offset.
u32 append(const Variable &variable, u32 &used) {
  u32 offset = (used + variable.alignment - 1) / variable.alignment * variable.alignment;
  used = offset + variable.bytes;
  return offset;
}

Statement split_options(const std::string &word) {
  size_t dot = word.find('.');
  Statement statement{.name = word.substr(0, dot)};
  while (dot != std::string::npos) {
    size_t start = dot + 1;
    dot = word.find('.', start);
    statement.options.push_back(word.substr(start, dot - start));
  }
  return statement;
}

Step decode(Statement &statement) {
  for (auto decoder : {decode_transfer, decode_atomic, decode_collective, decode_matrix,
                       decode_float, decode_integer}) {
    Step step = decoder(statement);
    if (!step) continue;
    if (!statement.options.empty()) unknown("the option ." + statement.options.front());
    return step;
  }
  unknown("this instruction");
}

// Translates one kernel.
class Translator {
 public:
  Translator(Tokens &tokens, const Module &module) : tokens(tokens), module(module) {}

  Kernel translate(const std::string &name, const Function &entry) {
    kernel.name = name;
    kernel.threads_max = entry.threads_max;
    kernel.lines = tokens.lines;
    kernel.buffers = module.buffers;
    kernel.constants.emplace_back();  // DYNAMIC_SHARED
    scopes.emplace_back();
    declare_special_registers();
    declare_module_variables();
    for (const Variable &parameter : entry.parameters) {
      u32 offset = append(parameter, kernel.parameter_bytes);
      declare(parameter.name, constant(start_of(PARAMETER) + offset));
      kernel.parameters.push_back({offset, parameter.bytes, parameter.is_array});
    }
    tokens.position = entry.body;
    read_block({.is_function = true});
    add({.flow = Flow::EXIT});
    kernel.constants[~DYNAMIC_SHARED].fill(append(dynamic_shared, kernel.static_shared_bytes));
    return std::move(kernel);
  }

 private:
  Tokens &tokens;
  const Module &module;
  Kernel kernel;
  Variable dynamic_shared;
  std::deque<Scope> scopes;
  std::map<u64, Register> constants;
  int call_depth = 0;

  // Names

  Register new_register() { return kernel.registers++; }

  Register constant(u64 value) {
    auto [entry, is_new] = constants.try_emplace(value, ~Register(kernel.constants.size()));
    if (is_new) kernel.constants.emplace_back().fill(value);
    return entry->second;
  }

  Register look_up(const std::string &name) {
    for (auto scope = scopes.rbegin(); scope != scopes.rend(); scope++) {
      auto found = scope->names.find(name);
      if (found == scope->names.end()) continue;
      if (found->second == UNUSED) found->second = new_register();
      return found->second;
    }
    unknown("the name " + name);
  }

  void declare(const std::string &name, Register number) { scopes.back().names[name] = number; }

  void declare_special_registers() {
    declare("%laneid", LANEID);
    declare("_", DISCARDED);
    declare("WARP_SZ", constant(WARP));
    declare("%globaltimer", constant(0));  // only decides for how long a poll sleeps
    for (int axis = 0; axis < AXES; axis++) {
      std::string letter(1, "xyz"[axis]);
      declare("%tid." + letter, TID + axis);
      declare("%ntid." + letter, NTID + axis);
      declare("%ctaid." + letter, CTAID + axis);
      declare("%nctaid." + letter, NCTAID + axis);
    }
  }

  void declare_module_variables() {
    for (const auto &[name, address] : module.global_addresses) {
      declare(name, constant(address));
    }
    for (const Variable &variable : module.shared) {
      declare_shared(variable);
    }
  }

  void declare_shared(const Variable &variable) {
    if (variable.bytes) {
      declare(variable.name, constant(append(variable, kernel.static_shared_bytes)));
    } else {
      declare(variable.name, DYNAMIC_SHARED);
      dynamic_shared.alignment = std::max(dynamic_shared.alignment, variable.alignment);
    }
  }

  // Such as ".b32 low, high" or ".f32 %f<12>".
  void read_registers() {
    if (!type_named(tokens.next().substr(1))) unknown("this type of register");
    do {
      const std::string &name = tokens.next();
      if (tokens.accept("<")) {
        u64 count = tokens.number();
        for (u64 i = 0; i < count; i++) {
          declare(name + std::to_string(i), UNUSED);
        }
        tokens.expect(">");
      } else {
        declare(name, UNUSED);
      }
    } while (tokens.accept(","));
  }

  // Operands

  Register read_value() {
    if (isdigit(tokens.peek().front()) || tokens.peek() == "-") return constant(tokens.number());
    if (!tokens.accept("!")) return look_up(tokens.next());
    Register predicate = read_value();
    Register negation = new_register();
    add_statement({"not", {"pred"}, {Operand{{negation}}, Operand{{predicate}}}});
    return negation;
  }

  std::vector<Register> read_values(const char *separator) {
    std::vector<Register> values;
    do {
      values.push_back(read_value());
    } while (tokens.accept(separator));
    return values;
  }

  Operand read_operand() {
    Operand operand;
    if (tokens.accept("{")) {
      operand.registers = read_values(",");
      tokens.expect("}");
    } else if (tokens.accept("[")) {
      operand.registers = {read_value()};
      if (tokens.accept("+")) operand.offset = tokens.number();
      tokens.expect("]");
    } else {
      operand.registers = read_values("|");
    }
    return operand;
  }

  std::vector<Register> read_arguments() {
    if (!tokens.accept("(") || tokens.accept(")")) return {};
    std::vector<Register> arguments = read_values(",");
    tokens.expect(")");
    return arguments;
  }

  // Instructions

  // Returns the position of the instruction.
  size_t add(Instruction instruction) {
    instruction.line = tokens.line();
    kernel.code.push_back(std::move(instruction));
    return kernel.code.size() - 1;
  }

  void add_statement(Statement statement) {
    Step step = decode(statement);
    Register members = statement.members.value_or(constant(ALL_LANES));
    add({.flow = statement.flow, .condition = members, .step = std::move(step)});
  }

  size_t add_branch(Guard guard) {
    return add({.flow = Flow::BRANCH, .negated = guard.negated, .condition = guard.condition});
  }

  // Such as "(result), name, (first, second)".
  void read_call() {
    std::vector<Register> results = read_arguments();
    tokens.accept(",");
    const std::string &name = tokens.next();
    tokens.accept(",");
    std::vector<Register> inputs = read_arguments();
    if (!module.functions.contains(name)) unknown("the function " + name);
    const Function &function = module.functions.at(name);
    Scope scope{.is_function = true};
    for (size_t i = 0; i < results.size(); i++) {
      scope.names[function.results.at(i).name] = results[i];
    }
    for (size_t i = 0; i < inputs.size(); i++) {
      scope.names[function.parameters.at(i).name] = inputs[i];
    }
    insert_body(function, std::move(scope));
  }

  void insert_body(const Function &function, Scope scope) {
    if (call_depth == CALL_DEPTH_MAX) unknown("recursion");
    size_t after_call = tokens.position;
    tokens.position = function.body;
    call_depth++;
    read_block(std::move(scope));
    call_depth--;
    tokens.position = after_call;
  }

  std::optional<Guard> read_guard() {
    if (!tokens.accept("@")) return std::nullopt;
    bool negated = tokens.accept("!");
    return Guard{read_value(), negated};
  }

  void read_instruction() {
    std::optional<Guard> guard = read_guard();
    Statement statement = split_options(tokens.next());
    if (statement.name == "bra" || statement.name == "ret") {
      std::string label = statement.name == "bra" ? tokens.next() : RETURN_LABEL;
      Guard always{constant(1)};
      scopes.back().branches.push_back({add_branch(guard.value_or(always)), label});
    } else if (guard) {
      // A guard becomes a branch around the instruction.
      size_t branch = add_branch({guard->condition, !guard->negated});
      finish_instruction(std::move(statement));
      kernel.code[branch].target = kernel.code.size();
    } else {
      finish_instruction(std::move(statement));
    }
  }

  void finish_instruction(Statement statement) {
    if (statement.name == "call") {
      read_call();
    } else if (statement.name == "exit") {
      add({.flow = Flow::EXIT});
    } else {
      while (tokens.peek() != ";") {
        statement.operands.push_back(read_operand());
        tokens.accept(",");
      }
      add_statement(std::move(statement));
    }
  }

  // Blocks in braces

  void read_declaration_or_instruction() {
    if (tokens.accept(".reg")) {
      read_registers();
    } else if (tokens.accept(".shared")) {
      declare_shared(parse_variable(tokens));
    } else if (tokens.accept(".local") || tokens.accept(".param")) {
      Variable variable = parse_variable(tokens);
      declare(variable.name, constant(start_of(LOCAL) + append(variable, kernel.local_bytes)));
    } else {
      read_instruction();
    }
    tokens.expect(";");
  }

  void read_block(Scope scope) {
    scopes.push_back(std::move(scope));
    tokens.expect("{");
    while (!tokens.accept("}")) {
      if (tokens.peek() == "{") {
        read_block({});
      } else if (tokens.peek(1) == ":") {
        scopes.back().labels[tokens.next()] = kernel.code.size();
        tokens.expect(":");
      } else if (!tokens.accept(";")) {
        read_declaration_or_instruction();
      }
    }
    close_scope();
  }

  // Gives each branch its target, or leaves the branch to the scope around this one.
  void close_scope() {
    Scope scope = std::move(scopes.back());
    scopes.pop_back();
    if (scope.is_function) scope.labels[RETURN_LABEL] = kernel.code.size();
    for (const OpenBranch &branch : scope.branches) {
      if (scope.labels.contains(branch.label)) {
        kernel.code[branch.position].target = scope.labels[branch.label];
      } else if (scope.is_function) {
        unknown("the label " + branch.label);
      } else {
        scopes.back().branches.push_back(branch);
      }
    }
  }
};

}  // namespace

Kernels translate(const std::string &ptx) {
  Tokens tokens(ptx);
  try {
    Module module = parse_module(tokens);
    Kernels kernels;
    for (const auto &[name, function] : module.functions) {
      if (function.is_entry) kernels[name] = Translator(tokens, module).translate(name, function);
    }
    return kernels;
  } catch (const Fault &fault) {
    int line = tokens.line();
    fail(fault.code, "%s, in line %d: %s", fault.text.c_str(), line + 1,
         tokens.lines[line].c_str());
  } catch (const std::out_of_range &) {
    fail(CUDA_ERROR_INVALID_PTX, "something is missing in line %d", tokens.line() + 1);
  }
}

Kernels translate_signatures(const std::string &ptx) {
  std::string without_bodies;
  size_t start = ptx.find(".entry ");
  while (start != std::string::npos) {
    size_t end = ptx.find(')', start);
    without_bodies += ptx.substr(start, end - start) + ") {}\n";
    start = ptx.find(".entry ", end);
  }
  return translate(without_bodies);
}
