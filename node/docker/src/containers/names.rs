//! Names for containers that the user did not name.

use corten_base::Random;

const ADJECTIVES: &str = "amber bold brave bright brisk calm clever cool crisp eager early fair fast gentle glad golden grand \
    happy keen kind lively lucky mellow merry neat noble proud quick quiet silver steady sunny swift tidy warm wise";
const NOUNS: &str = "alder aspen badger beech birch bison cedar crane dolphin falcon fern finch heron ibis juniper lark lynx \
    maple marten otter owl panda pine plover puffin raven robin salmon sparrow spruce stork swan tern walnut willow wren";

/// Returns a name such as `calm_heron`. Later attempts end in a number.
pub(super) fn generate(random: &Random, attempt: usize) -> String {
    let pick = |list: &'static str| {
        let words: Vec<&str> = list.split(' ').collect();
        words[random.below(words.len())]
    };
    let suffix = if attempt < 3 { String::new() } else { random.below(attempt * 100).to_string() };
    format!("{}_{}{suffix}", pick(ADJECTIVES), pick(NOUNS))
}
