//! Uses the build dependency `cudarc`, whose features give the build script of cubecl-cuda its
//! version of CUDA. Without this file, Cargo would warn of an unused dependency.

#[cfg(feature = "cuda")]
use cudarc as _;

fn main() {
    println!("cargo::rerun-if-changed=build.rs");
}
