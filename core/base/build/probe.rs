//! Prints `//a/b/`, unless the pass ipsccp of LLVM has miscompiled it.

fn descend(parent: &str, child: &str, names: &[&str]) {
    print!("{parent}/");
    if let [name, rest @ ..] = names {
        descend(child, name, rest);
    }
}

fn main() {
    descend("", "", std::hint::black_box(&["a", "b", "c"]));
}
