//! The Grisu2 conversion of doubles to decimal digits (Loitsch, PLDI 2010), which Redis uses.
//!
//! The digits always read back as the same double, but for about one in 500 they are not the
//! shortest. Scripts name members by such text, so the standard library's exact algorithm would not do.

use std::sync::LazyLock;

use super::long_double::Extended;

const FIRST_POWER: i32 = -348;
const POWER_STEP: i32 = 8;
const POWER_COUNT: i32 = 87;

/// Every eighth power of ten, as a normalized significand and a binary exponent.
static POWERS: LazyLock<Vec<(u64, i32)>> = LazyLock::new(|| {
    let power =
        |index| Extended::parse(format!("1e{}", FIRST_POWER + index * POWER_STEP).as_bytes());
    (0..POWER_COUNT).filter_map(power).map(Extended::parts).collect()
});

/// Converts a positive, finite number to `digits` × 10^`exponent`.
pub(super) fn to_decimal(number: f64) -> (u64, i32) {
    const HIDDEN_BIT: u64 = 1 << 52;
    let (biased, fraction) = ((number.to_bits() >> 52) as i32, number.to_bits() % HIDDEN_BIT);
    let significand = if biased == 0 { fraction } else { fraction | HIDDEN_BIT };
    // The number and the midpoints to its neighbours, in quarters of its last place.
    let value = significand << 2;
    let points = [value - if fraction == 0 { 1 } else { 2 }, value, value + 2];
    let shift = points[2].leading_zeros();
    let (power, fraction_bits, exponent) = scale_for(biased.max(1) - 1077 - shift.cast_signed());
    let [low, value, high] =
        points.map(|point| (u128::from(point << shift) * u128::from(power) + (1 << 63)) >> 64);
    // The products are rounded, so only a narrower interval is certain.
    shortest_in([low + 1, value, high - 1], fraction_bits, exponent)
}

/// Picks a power of ten that leaves a product with 32 to 60 fractional bits. Returns its
/// significand, that number of bits, and the decimal exponent of the product.
fn scale_for(binary_exponent: i32) -> (u64, i32, i32) {
    // Of two suitable powers, Redis takes the smaller.
    let fraction_bits = |exponent: i32| -(binary_exponent + exponent + 64);
    let index = POWERS.partition_point(|power| fraction_bits(power.1) > 60);
    let (power, exponent) = POWERS[index];
    (power, fraction_bits(exponent), -(FIRST_POWER + index as i32 * POWER_STEP))
}

/// Returns the decimal with the fewest digits in a fixed-point interval, closest to `value`.
fn shortest_in(mut points: [u128; 3], fraction_bits: i32, mut exponent: i32) -> (u64, i32) {
    let one = 1_u128 << fraction_bits;
    let mut unit = one * 1_000_000_000;
    exponent += 9;
    while points[2] % unit > points[2] - points[0] {
        match unit > one {
            true => unit /= 10,
            false => points = points.map(|point| point * 10),
        }
        exponent -= 1;
    }
    let [low, value, high] = points;
    let (mut digits, error) = (high / unit, |digits: u128| (digits * unit).abs_diff(value));
    while (digits - 1) * unit >= low && error(digits - 1) < error(digits) {
        digits -= 1;
    }
    (digits as u64, exponent)
}
