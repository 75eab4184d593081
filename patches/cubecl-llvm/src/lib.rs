//! The names that `cubecl-cuda` imports from `cubecl-llvm`, without LLVM (decision 0026).
//!
//! bonfire enables the feature `cpp` of `cubecl-cuda`, which compiles kernels with NVRTC and never calls the compiler of this crate.

use std::convert::Infallible;
use std::ffi::c_char;

use cubecl_core::CompilationError;
use cubecl_core::ir::attributes::BufferIOAttr;
use cubecl_core::ir::nvidia::SmArch;
use cubecl_core::prelude::KernelDefinition;

fn no_llvm() -> ! {
    panic!("this build has no LLVM: enable the feature `cpp` of cubecl-cuda")
}

#[derive(Clone, Debug)]
pub struct PlironCompiler {
    pub target: LlvmTarget,
}

impl PlironCompiler {
    pub fn compile(
        &mut self,
        _kernel: KernelDefinition,
        _options: &PlironOptions,
    ) -> Result<PlironArtifact, CompilationError> {
        no_llvm()
    }

    pub fn lang_tag(&self) -> &'static str {
        no_llvm()
    }
}

#[derive(Clone, Debug)]
pub enum LlvmTarget {
    Nvptx,
}

#[derive(Default)]
pub struct PlironOptions {
    pub arch: Option<Infallible>,
    pub sm_arch: Option<SmArch>,
    pub ptx_version: Option<nvptx::ptx_version::PtxVersion>,
    pub grid_constants: bool,
}

#[non_exhaustive]
pub enum PlironArtifact {
    NvptxCode(NvptxModule),
}

#[derive(Debug)]
pub struct NvptxModule {
    pub ir: String,
    pub ptx: Vec<c_char>,
    pub io: Vec<BufferIOAttr>,
    pub shared_memory_size: usize,
}

pub mod nvptx {
    pub mod ptx_version {
        use std::fmt;

        #[derive(Clone, Copy, Debug)]
        pub struct PtxVersion;

        impl PtxVersion {
            /// Called for each device, but only LLVM needs the answer.
            pub fn for_driver(_version: i32) -> Option<PtxVersion> {
                None
            }
        }

        impl fmt::Display for PtxVersion {
            fn fmt(&self, _: &mut fmt::Formatter<'_>) -> fmt::Result {
                crate::no_llvm()
            }
        }
    }
}

pub mod shared {
    pub mod lowered_features {
        use cubecl_core::ir::DeviceProperties;

        pub enum GpuTarget {
            Nvptx,
        }

        pub fn restrict_features(_properties: &mut DeviceProperties, _target: GpuTarget) {
            crate::no_llvm()
        }
    }
}
