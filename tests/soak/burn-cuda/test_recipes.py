"""New projects get one release of cubecl, no LLVM, and bindings for all drivers that bonfire supports."""

import re
import subprocess
import tomllib

from support.outside_projects import outside
from support.paths import ROOT


def recipe(page):
    blocks = re.findall(r"(?s)```toml\n(.*?)```", (ROOT / "docs/reference" / page).read_text())
    [block] = [block for block in blocks if "cubecl-llvm" in block]
    return block.replace('"../bonfire/', f'"{ROOT}/')


def tensor_crates(folder):
    """The bindings to AMD's driver have releases of their own, and are not built."""
    packages = tomllib.loads((folder / "Cargo.lock").read_text())["package"]
    return {(one["name"], one["version"]) for one in packages if re.match("cubecl(?!-hip-sys)|.*llvm", one["name"])}


def check_new_lock_file(folder):
    (folder / "Cargo.lock").unlink(missing_ok=True)
    subprocess.run(["cargo", "generate-lockfile"], cwd=folder, check=True)
    assert tensor_crates(folder) == tensor_crates(ROOT)


def test_the_manual_has_the_lines_of_the_example():
    manifest = tomllib.loads((ROOT / "examples/burn/Cargo.toml").read_text().replace('"../../', f'"{ROOT}/'))
    del manifest["package"]
    manifest["dependencies"] = {name: one for name, one in manifest["dependencies"].items() if "optional" in one}
    assert tomllib.loads(recipe("rust.md")) == manifest


def test_a_project_with_its_own_model_gets_the_tested_versions(tmp_path):
    manifest = outside("custom-model", tmp_path) / "Cargo.toml"
    manifest.write_text('[package]\nname = "mine"\nedition = "2024"\n' + recipe("your-own-model.md"))
    check_new_lock_file(tmp_path)


def test_the_burn_example_builds_for_all_supported_drivers(project):
    assert tensor_crates(project) == tensor_crates(ROOT)
    binary = (project / "cuda/learner").read_bytes()
    # Only drivers from 570 on have the last call.
    calls = [b"nvrtcCompileProgram", b"cuEventElapsedTime", b"cuEventElapsedTime_v2"]
    assert [call in binary for call in calls] == [True, True, False]
