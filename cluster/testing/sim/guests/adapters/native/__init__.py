"""The adapter for Rust, C and C++: a library in C that is loaded into the program. `adapter.h` explains it."""
