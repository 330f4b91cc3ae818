//! The main path, for the default profile.

use super::{check, holders, import, name_in_workload, push, remove, run, start, wait_for_copies};

#[test]
fn images_outlive_the_server_that_received_them() {
    check(3, |lan| {
        start(lan, 3)?;
        let [first, second, third] = [0, 1, 2].map(|index| &lan.hosts[index]);
        let imported = "localhost/app:1";
        import(first, "v1", imported)?;
        name_in_workload(first, "app", imported)?;
        let pushed = push(lan, first, "v2", "app:1")?;
        assert_eq!(holders(first, &pushed)?.len(), 2, "a push is acknowledged once it is safe");
        wait_for_copies(first, &[imported])?;

        assert!(!remove(first, second)?.contains("warning"));
        wait_for_copies(second, &[imported, &pushed])?;
        run(second, "imported", second, imported, "v1")?;
        run(second, "pushed", third, &pushed, "v2")
    });
}
