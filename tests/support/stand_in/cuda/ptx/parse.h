// Reads the text of a module: its tokens, and the declarations outside the bodies of functions.
#pragma once
#include "ptx/statement.h"

class Tokens {
 public:
  std::vector<std::string> lines;
  size_t position = 0;

  explicit Tokens(const std::string &ptx);

  bool at_end() const { return position == tokens.size(); }
  const std::string &peek(size_t ahead = 0) const { return tokens.at(position + ahead).text; }
  const std::string &next();
  // Skips the next token if that token is `text`.
  bool accept(std::string_view text);
  void expect(const char *text);
  // An integer, or the bits of a float.
  u64 number();
  // Of the token that was read last, from 0.
  int line() const { return position ? tokens[position - 1].line : 0; }

 private:
  struct Token {
    std::string text;
    int line;
  };
  std::vector<Token> tokens;

  void add_line(const std::string &line);
};

struct Variable {
  std::string name;
  u32 bytes = 0;  // 0 for dynamic shared memory
  u32 element_bytes = 0;
  u32 alignment = 1;
  bool is_array = false;
};

struct Function {
  bool is_entry;
  std::vector<Variable> results;
  std::vector<Variable> parameters;
  size_t body = 0;  // the position of the opening brace
  u32 threads_max = THREADS_MAX;
};

struct Module {
  std::map<std::string, Function> functions;
  std::map<std::string, u64> global_addresses;
  std::vector<Variable> shared;
  BufferTable buffers;
};

// Such as ".align 4 .b8 name[96]".
Variable parse_variable(Tokens &tokens);
// Also allocates the global variables.
Module parse_module(Tokens &tokens);
