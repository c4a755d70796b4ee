//! `TIME` in scripts.

use kontiki_values::Reply;

#[test]
fn scripts_of_one_millisecond_have_increasing_times() {
    let script = b"redis.call('time') return tonumber(redis.call('time')[2])".to_vec();
    assert_eq!(crate::state::run(vec![script; 3]), [0, 1, 2].map(Reply::Integer));
}
