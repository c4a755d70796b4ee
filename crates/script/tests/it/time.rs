//! `TIME` in scripts.

use kontiki_values::Reply;

#[test]
fn scripts_of_one_millisecond_have_increasing_times() {
    let script = b"redis.call('time') return tonumber(redis.call('time')[2])".to_vec();
    let replies = crate::state::run(vec![script; 3]);
    let Reply::Integer(first @ 0..1000) = replies[0] else { panic!("{replies:?}") };
    assert_eq!(replies, [first, first + 1, first + 2].map(Reply::Integer));
}
