//! Decides which versions of CUDA's compiler NVRTC fit a GPU and its driver.

use bonfire_engine::CudaGpu;

/// Major and minor version of CUDA.
pub(super) type Version = (u32, u32);

/// The bindings to CUDA need this version.
const OLDEST: Version = (12, 0);
/// The version with which the tests compile all kernels.
const TESTED: Version = (12, 8);
/// The newest version that [`accepting_versions`] knows.
const NEWEST_KNOWN: Version = (13, 0);
const LAST_OF_CUDA_12: Version = (12, 9);
const NO_END: Version = (u32::MAX, 0);

/// The first and the last version of NVRTC that compile for a compute capability.
///
/// Source: `nvrtcGetSupportedArchs`. The soak `cuda` compares this table with the real compilers.
fn accepting_versions(capability: u32) -> (Version, Version) {
    match capability {
        ..75 => (OLDEST, LAST_OF_CUDA_12),
        75..=87 | 89 | 90 => (OLDEST, NO_END),
        100 | 120 => ((12, 8), NO_END),
        103 | 121 => ((12, 9), NO_END),
        _ => (NEWEST_KNOWN, NO_END),
    }
}

/// Why a version of NVRTC cannot compile for a GPU. `None` if the version fits.
pub(super) fn mismatch(version: Version, gpu: &CudaGpu) -> Option<String> {
    let (first, last) = accepting_versions(gpu.capability);
    let nvrtc = text(version);
    // A driver cannot load kernels from a compiler that is newer than the driver.
    if version < OLDEST || version > gpu.driver {
        let range = format!("{} to {}", text(OLDEST), text(gpu.driver));
        Some(format!(
            "NVRTC {nvrtc} does not fit the driver, which supports CUDA {range}"
        ))
    } else if version < first || version > last {
        let age = if version < first { "old" } else { "new" };
        Some(format!(
            "NVRTC {nvrtc} is too {age} for this GPU (sm_{})",
            gpu.capability
        ))
    } else {
        None
    }
}

/// The version to install for a GPU: the tested version if that fits, otherwise the nearest one.
///
/// # Errors
/// The driver is too old for every version that knows the GPU.
pub(super) fn choose(gpu: &CudaGpu) -> Result<Version, String> {
    let (first, _) = accepting_versions(gpu.capability);
    if gpu.driver < first {
        let advice = if first == OLDEST {
            "install driver 525 or newer".to_owned()
        } else {
            format!("install a driver for CUDA {} or newer", text(first))
        };
        let supported = text(gpu.driver);
        return Err(format!(
            "NVIDIA's driver supports only CUDA {supported}; {advice}"
        ));
    }

    // The GPU may be newer than the table. Its driver knows the GPU, and so does the compiler of
    // the driver's version.
    if first == NEWEST_KNOWN {
        return Ok(gpu.driver);
    }
    Ok(TESTED.clamp(first, gpu.driver))
}

/// NVIDIA's wheels with the compiler and the headers of a version, as requirements for pip. Some
/// versions, such as 12.7, were only a driver, so each requirement also accepts older versions.
pub(super) fn requirements((major, minor): Version) -> [String; 4] {
    let packages = if major == 12 {
        ["nvrtc-cu12", "runtime-cu12", "nvcc-cu12", "cccl-cu12"]
    } else {
        ["nvrtc", "runtime", "crt", "cccl"]
    };
    packages.map(|name| format!("nvidia-cuda-{name}>={major},<{major}.{}", minor + 1))
}

/// Such as `12.8`.
pub(super) fn text((major, minor): Version) -> String {
    format!("{major}.{minor}")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn gpu(capability: u32, driver: Version) -> CudaGpu {
        CudaGpu {
            name: String::new(),
            capability,
            driver,
        }
    }

    #[test]
    fn the_choice_is_the_tested_version_or_the_nearest_that_fits() {
        for (capability, driver, expected) in [
            (80, (12, 2), (12, 2)),
            (70, (13, 0), (12, 8)),
            (90, (13, 2), (12, 8)),
            (120, (12, 8), (12, 8)),
            (103, (13, 0), (12, 9)),
            (130, (13, 4), (13, 4)),
        ] {
            let gpu = gpu(capability, driver);
            assert_eq!(choose(&gpu), Ok(expected), "{gpu:?}");
            assert_eq!(mismatch(expected, &gpu), None, "{gpu:?}");
        }
    }

    #[test]
    fn an_old_driver_gets_advice_instead_of_a_version() {
        let advice = |capability, driver| choose(&gpu(capability, driver)).unwrap_err();
        assert!(advice(80, (11, 8)).ends_with("only CUDA 11.8; install driver 525 or newer"));
        assert!(advice(103, (12, 8)).ends_with("install a driver for CUDA 12.9 or newer"));
    }

    #[test]
    fn a_mismatch_names_the_driver_or_the_gpu() {
        for (version, capability, expected) in [
            ((13, 1), 80, "NVRTC 13.1 does not fit the driver"),
            ((12, 4), 120, "NVRTC 12.4 is too old for this GPU (sm_120)"),
            ((13, 0), 70, "NVRTC 13.0 is too new for this GPU (sm_70)"),
        ] {
            let text = mismatch(version, &gpu(capability, (13, 0))).unwrap();
            assert!(text.starts_with(expected), "{text}");
        }
    }
}
