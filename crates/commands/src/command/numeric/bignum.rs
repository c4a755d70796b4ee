//! Minimal arbitrary-precision unsigned integers, for parsing and formatting floats.

/// An unsigned integer with little-endian limbs. Invariant: the top limb is non-zero.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct BigUint {
    limbs: Vec<u32>,
}

impl From<u64> for BigUint {
    fn from(number: u64) -> Self {
        Self { limbs: vec![number as u32, (number >> 32) as u32] }.trimmed()
    }
}

impl BigUint {
    /// Builds a number from decimal digit values (0 to 9, not ASCII), most significant first.
    pub(crate) fn from_decimal(digits: &[u8]) -> Self {
        let mut number = Self { limbs: Vec::with_capacity(digits.len() / 9 + 1) };
        for chunk in digits.chunks(9) {
            let value = chunk.iter().fold(0, |value, &digit| value * 10 + u32::from(digit));
            number.multiply_add(10_u32.pow(chunk.len() as u32), value);
        }
        number
    }

    /// Formats the number as ASCII decimal digits.
    pub(crate) fn to_decimal(&self) -> Vec<u8> {
        const CHUNK: u64 = 1_000_000_000;
        let mut quotient = self.clone();
        let mut text = Vec::with_capacity(quotient.limbs.len() * 10 + 1);
        loop {
            let mut remainder = 0;
            for limb in quotient.limbs.iter_mut().rev() {
                let value = remainder << 32 | u64::from(*limb);
                *limb = (value / CHUNK) as u32;
                remainder = value % CHUNK;
            }
            quotient = quotient.trimmed();
            let last = quotient.limbs.is_empty();
            for _ in 0..9 {
                if last && remainder == 0 && !text.is_empty() {
                    break;
                }
                text.push(b'0' + (remainder % 10) as u8);
                remainder /= 10;
                if last && remainder == 0 {
                    break;
                }
            }
            if last {
                text.reverse();
                return text;
            }
        }
    }

    /// Returns the bit length, which is 0 for zero.
    pub(crate) fn bits(&self) -> u32 {
        self.limbs.last().map_or(0, |top| self.limbs.len() as u32 * 32 - top.leading_zeros())
    }

    pub(crate) fn multiply_by_power_of_ten(&mut self, exponent: u32) {
        for _ in 0..exponent / 9 {
            self.multiply_add(1_000_000_000, 0);
        }
        self.multiply_add(10_u32.pow(exponent % 9), 0);
    }

    pub(crate) fn shifted_left(&self, bits: u32) -> Self {
        let mut limbs = vec![0; bits as usize / 32];
        let bit_shift = bits % 32;
        let mut carry = 0;
        for &limb in &self.limbs {
            let value = u64::from(limb) << bit_shift | carry;
            limbs.push(value as u32);
            carry = value >> 32;
        }
        limbs.push(carry as u32);
        Self { limbs }.trimmed()
    }

    /// Returns the quotient, which must be below 2^128, and whether the remainder is non-zero.
    pub(crate) fn divided_by(&self, divisor: &Self) -> (u128, bool) {
        let (dividend_bits, divisor_bits) = (self.bits(), divisor.bits());
        let mut remainder = self.clone();
        let mut quotient = 0;
        for shift in (0..=dividend_bits.saturating_sub(divisor_bits)).rev() {
            let step = divisor.shifted_left(shift);
            quotient <<= 1;
            if remainder.subtract(&step) {
                quotient |= 1;
            }
        }
        (quotient, !remainder.limbs.is_empty())
    }

    /// Sets `self` to `self × factor + term`.
    fn multiply_add(&mut self, factor: u32, term: u32) {
        let mut carry = u64::from(term);
        for limb in &mut self.limbs {
            let value = u64::from(*limb) * u64::from(factor) + carry;
            *limb = value as u32;
            carry = value >> 32;
        }
        if carry > 0 {
            self.limbs.push(carry as u32);
        }
    }

    /// Subtracts `other` unless that would underflow. Returns whether it subtracted.
    fn subtract(&mut self, other: &Self) -> bool {
        let order = self
            .limbs
            .len()
            .cmp(&other.limbs.len())
            .then_with(|| self.limbs.iter().rev().cmp(other.limbs.iter().rev()));
        if order.is_lt() {
            return false;
        }
        let mut borrow = 0;
        for (position, limb) in self.limbs.iter_mut().enumerate() {
            let subtrahend = u64::from(other.limbs.get(position).copied().unwrap_or(0)) + borrow;
            borrow = u64::from(u64::from(*limb) < subtrahend);
            *limb = ((borrow << 32) + u64::from(*limb) - subtrahend) as u32;
        }
        while self.limbs.last() == Some(&0) {
            self.limbs.pop();
        }
        true
    }

    fn trimmed(mut self) -> Self {
        while self.limbs.last() == Some(&0) {
            self.limbs.pop();
        }
        self
    }
}
