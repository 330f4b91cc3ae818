//! Images with many layers.

use std::fs;
use std::os::fd::AsRawFd;

use corten_runtime::{ContainerSpec, ImageFiles, ImageLayers, Mount, PodSpec, mount_root};

use crate::fixture::{Fixture, IMAGE};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_image_of_500_layers_mounts() {
    let Some(fixture) = Fixture::new() else { return };
    let mut layers = vec![fixture.layer.clone()];
    for number in 1..500 {
        let layer = fixture.dir.path().join(format!("layer-{number}"));
        fs::create_dir_all(layer.join(format!("all/{number}"))).expect("created");
        fs::write(layer.join("top"), number.to_string()).expect("written");
        layers.insert(0, layer);
    }
    let check = |root: String| {
        assert_eq!(fs::read_dir(format!("{root}/all")).expect("listed").count(), 499, "{root}");
        assert_eq!(fs::read_to_string(format!("{root}/top")).expect("read"), "499", "{root}");
    };
    let detached = mount_root(&layers, None, &[]).expect("mounted");
    check(format!("/proc/self/fd/{}", detached.as_raw_fd()));

    let engine = fixture.engine().await;
    let images = ImageLayers::from([(IMAGE.to_owned(), layers)]);
    for user_namespace in [false, true] {
        engine.create_pod(PodSpec { user_namespace, ..Fixture::pod("u") }).await.expect("a pod");
        let image = Some(ImageFiles { id: IMAGE.to_owned(), path: "".into() });
        let mounts = vec![Mount { image, target: "/volume".into(), ..Mount::default() }];
        let spec = ContainerSpec { mounts, ..fixture.container("c", &["testbox", "sleep"]) };
        let pid = engine.start_container(spec, &images).await.expect("starts").pid.expect("runs");
        check(format!("/proc/{pid}/root"));
        check(format!("/proc/{pid}/root/volume"));
        engine.remove_pod("u").await.expect("removed");
    }
}
