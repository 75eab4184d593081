//! Which older coordinators may run a sweep. The soak `upgrade` asks their binaries.

use bonfire_domain::messages::command::{self, Command};
use bonfire_domain::model::settings;
use bonfire_domain::spec::{self, Spec};
use bonfire_domain::{Cluster, LogIndex, WallMs};

use super::program;

/// `oldest`: the middle number of the first version that knows all of the spec.
#[track_caller]
fn check(spec: &Spec, oldest: u32) {
    let named_by_0_3 = vec!["workdir".to_owned()];
    let named_by_0_4 = vec!["workdir".to_owned(), "parameter_file".to_owned()];
    let mut named_by_0_5 = settings::known();
    named_by_0_5.retain(|name| !name.starts_with("resources.slots"));
    for (version, names) in (3..).zip([named_by_0_3, named_by_0_4, named_by_0_5, settings::known()])
    {
        assert_eq!(
            settings::check(spec, "it", &names).is_ok(),
            version >= oldest,
            "{version}"
        );
    }

    let create = Command::CreateSweep {
        request: 1,
        name: "a".to_owned(),
        spec: spec.canonical(),
        dataset: None,
        at: WallMs(0),
    };
    let entry = command::encode(std::slice::from_ref(&create));
    let stored = command::decode(&entry).unwrap();
    assert_eq!(entry[0], [2, 2, 3, 4][oldest as usize - 3]);
    assert_eq!(
        matches!(stored[..], [_, Command::ReleaseSlot { .. }]),
        oldest == 4
    );

    let [plain, marked] = [vec![create], stored].map(|commands| {
        let mut cluster = Cluster::new();
        for command in commands {
            cluster.apply(LogIndex(1), command);
        }
        cluster
    });

    assert_eq!(Cluster::decode(&marked.encode()).unwrap(), plain);
}

#[test]
fn a_sweep_keeps_out_exactly_the_versions_that_lack_one_of_its_fields() {
    let parse = |rest| spec::check(program(rest).as_bytes(), &[]).unwrap();
    check(&parse("workdir: shared"), 3);
    check(&parse("workdir: here"), 4);
    check(&parse("workdir: here\nretry: { lost: 100 }"), 5);
    let mut with_account = parse("");
    with_account.program.as_mut().unwrap().account = Some("ann".to_owned());
    check(&with_account, 4);
    let mut with_console = parse("");
    with_console.program.as_mut().unwrap().console = true;
    check(&with_console, 4);
    let model = "kind: sweep\nversion: 1\nname: a\nmodel: { kind: noop }\nresources: { slots: 2 }";
    check(&spec::check(model.as_bytes(), &[]).unwrap(), 6);
}
