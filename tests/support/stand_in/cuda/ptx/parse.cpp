#include "ptx/parse.h"

#include <sstream>

#include "ptx/memory.h"

namespace {

bool is_in_word(char letter) {
  return isalnum(letter) || letter == '_' || letter == '$' || letter == '%' || letter == '.';
}

// A token is a word, such as "ld.shared::cta.f32", or one other character.
size_t token_length(std::string_view text) {
  // Inline assembly writes ".reg.b32" without a space.
  if (text.starts_with(".reg.")) return strlen(".reg");
  if (!is_in_word(text.front())) return 1;
  size_t length = 0;
  while (length < text.size()) {
    if (is_in_word(text[length])) {
      length++;
    } else if (text.substr(length).starts_with("::")) {
      length += 2;
    } else {
      break;
    }
  }
  return length;
}

// Whether a directive changes no result.
bool is_remark(std::string_view word) {
  return word == ".loc" || word == ".file" || word == ".version" || word == ".target" ||
         word == ".address_size" || word == ".pragma";
}

std::vector<u8> parse_initial_value(Tokens &tokens, const Variable &variable) {
  std::vector<u8> content(variable.bytes);
  if (!tokens.accept("=")) return content;
  bool is_list = tokens.accept("{");
  size_t offset = 0;
  do {
    u64 value = tokens.number();
    memcpy(&content.at(offset), &value, variable.element_bytes);
    offset += variable.element_bytes;
  } while (tokens.accept(","));
  if (is_list) tokens.expect("}");
  return content;
}

BufferTable read_buffer_table(const std::vector<u8> &content) {
  enum Word { LENGTHS_OFFSET, LENGTH_BYTES, OTHER_PARAMETERS, FIRST_ELEMENT_SIZE };
  std::vector<u32> words(content.size() / sizeof(u32));
  memcpy(words.data(), content.data(), words.size() * sizeof(u32));
  BufferTable table{words.at(LENGTHS_OFFSET), words.at(LENGTH_BYTES)};
  for (size_t i = FIRST_ELEMENT_SIZE; i + words.at(OTHER_PARAMETERS) < words.size(); i++) {
    table.element_bytes.push_back(words[i]);
  }
  return table;
}

void parse_global(Tokens &tokens, Module &module) {
  Variable variable = parse_variable(tokens);
  std::vector<u8> content = parse_initial_value(tokens, variable);
  if (variable.name == "stand_in_buffers") {
    module.buffers = read_buffer_table(content);
    return;
  }
  u64 address = allocate(content.size());
  copy_in(address, content.data(), content.size());
  module.global_addresses[variable.name] = address;
}

std::vector<Variable> parse_parameters(Tokens &tokens) {
  std::vector<Variable> parameters;
  if (!tokens.accept("(")) return parameters;
  while (!tokens.accept(")")) {
    tokens.expect(".param");
    parameters.push_back(parse_variable(tokens));
    tokens.accept(",");
  }
  return parameters;
}

void skip_braces(Tokens &tokens) {
  tokens.expect("{");
  int depth = 1;
  while (depth > 0) {
    std::string_view token = tokens.next();
    if (token == "{") depth++;
    if (token == "}") depth--;
  }
}

void parse_directive(Tokens &tokens, Function &function) {
  const std::string &directive = tokens.next();
  if (directive == ".maxntid") {
    function.threads_max = tokens.number();
    while (tokens.accept(",")) {
      function.threads_max *= tokens.number();
    }
  } else if (directive == ".minnctapersm" || directive == ".maxnreg") {
    tokens.number();
  } else if (directive != ".noreturn") {
    unknown(directive);
  }
}

void parse_function(Tokens &tokens, Module &module, bool is_entry) {
  Function function{.is_entry = is_entry};
  function.results = parse_parameters(tokens);
  std::string name = tokens.next();
  function.parameters = parse_parameters(tokens);
  while (tokens.peek().starts_with('.')) {
    parse_directive(tokens, function);
  }
  if (tokens.accept(";")) return;  // a declaration without a body
  function.body = tokens.position;
  module.functions[name] = function;
  skip_braces(tokens);
}

}  // namespace

Tokens::Tokens(const std::string &ptx) {
  std::istringstream text(ptx);
  std::string line;
  while (getline(text, line)) {
    add_line(line);
  }
}

void Tokens::add_line(const std::string &line) {
  size_t first = tokens.size();
  std::string_view rest = line;
  while (!rest.empty() && !rest.starts_with("//")) {
    std::string_view token = rest.substr(0, token_length(rest));
    if (tokens.size() == first && is_remark(token)) break;
    if (!isspace(token.front())) tokens.push_back({std::string(token), int(lines.size())});
    rest.remove_prefix(token.size());
  }
  lines.push_back(line);
}

const std::string &Tokens::next() {
  const std::string &text = peek();
  position++;
  return text;
}

bool Tokens::accept(std::string_view text) {
  if (peek() != text) return false;
  position++;
  return true;
}

void Tokens::expect(const char *text) {
  if (!accept(text)) unknown(formatted("'%s' in place of '%s'", peek().c_str(), text));
}

u64 Tokens::number() {
  bool is_negative = accept("-");
  const std::string &text = next();
  // Floats are written as their bits, such as 0f3F800000.
  bool is_float = text.size() > 1 && text[0] == '0' && strchr("fFdD", text[1]);
  char *end;
  u64 value = is_float ? strtoull(&text[2], &end, 16) : strtoull(text.c_str(), &end, 0);
  std::string_view suffix = end;
  if (!suffix.empty() && suffix != "U") unknown("the number " + text);
  if (is_negative && is_float) unknown("the number -" + text);
  return is_negative ? -value : value;
}

Variable parse_variable(Tokens &tokens) {
  Variable variable;
  bool is_pointer = false;
  while (tokens.peek().starts_with('.')) {
    const std::string &word = tokens.next();
    if (word == ".align") {
      u32 alignment = tokens.number();
      // After .ptr, the alignment is that of the pointer's target.
      if (!is_pointer) variable.alignment = alignment;
    } else if (word == ".ptr" || word == ".global") {
      is_pointer = true;
    } else {
      std::optional<Type> type = type_named(word.substr(1));
      if (!type) unknown(word);
      variable.element_bytes = type->bytes();
    }
  }
  variable.name = tokens.next();
  variable.alignment = std::max(variable.alignment, variable.element_bytes);
  variable.bytes = variable.element_bytes;
  while (tokens.accept("[")) {
    variable.is_array = true;
    variable.bytes *= tokens.peek() == "]" ? 0 : tokens.number();
    tokens.expect("]");
  }
  return variable;
}

Module parse_module(Tokens &tokens) {
  Module module;
  while (!tokens.at_end()) {
    const std::string &word = tokens.next();
    if (word == ".entry" || word == ".func") {
      parse_function(tokens, module, word == ".entry");
    } else if (word == ".global" || word == ".const") {
      parse_global(tokens, module);
    } else if (word == ".shared") {
      module.shared.push_back(parse_variable(tokens));
    } else if (word == ".section") {
      tokens.next();
      skip_braces(tokens);
    } else if (word != ".visible" && word != ".extern" && word != ".weak" && word != ";") {
      unknown(word);
    }
  }
  return module;
}
