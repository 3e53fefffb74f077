// Package units parses and formats durations and sizes as people write them.
package units

import (
	"errors"
	"math/big"
	"regexp"
	"strconv"
	"strings"
	"time"
)

var days = regexp.MustCompile(`^(\d+(?:\.\d+)?)([dw])(.*)$`)

// ParseDuration is time.ParseDuration with leading weeks and days, such as 7d or 1d12h.
// A day has 24 hours.
func ParseDuration(s string) (time.Duration, error) {
	invalid := errors.New("want a number with a unit of ms, s, m, h, d or w, such as 30s, 12h or 7d, and at most 290 years")
	rest := strings.TrimSpace(s)
	total := time.Duration(0)
	for m := days.FindStringSubmatch(rest); m != nil; m = days.FindStringSubmatch(rest) {
		unit := time.Duration(24)
		if m[2] == "w" {
			unit *= 7
		}
		hours, err := time.ParseDuration(m[1] + "h")
		if err != nil || hours > (1<<63-1-total)/unit {
			return 0, invalid
		}
		total += hours * unit
		rest = m[3]
		if rest == "" {
			return total, nil
		}
	}
	d, err := time.ParseDuration(rest)
	if err != nil || (total > 0 && (d < 0 || total+d < 0)) {
		return 0, invalid
	}
	return total + d, nil
}

var size = regexp.MustCompile(`^(\d+(?:\.\d+)?) ?(?:([kmgtp])(b|ib?)|b)$`)

// ParseBytes parses a number of bytes. KB, MB and so on are powers of 1000, and KiB or Ki
// powers of 1024. A bare K or G is refused, because tools disagree about it.
func ParseBytes(s string) (int64, error) {
	s = strings.TrimSpace(s)
	if n, err := strconv.ParseInt(s, 0, 64); err == nil {
		return n, nil
	}
	m := size.FindStringSubmatch(strings.ToLower(s))
	if m == nil {
		return 0, errors.New("want a number of bytes, or a size such as 500MB, 1.5GB (powers of 1000) or 2GiB (powers of 1024)")
	}
	n, _ := new(big.Rat).SetString(m[1])
	base := big.NewRat(1024, 1)
	if m[3] == "b" {
		base.SetInt64(1000)
	}
	for i := 0; m[2] != "" && i <= strings.Index("kmgtp", m[2]); i++ {
		n.Mul(n, base)
	}
	bytes := new(big.Int).Quo(n.Num(), n.Denom())
	if !bytes.IsInt64() || (bytes.Sign() == 0 && n.Sign() != 0) {
		return 0, errors.New("want at least 1 byte and less than 8192 PiB")
	}
	return bytes.Int64(), nil
}

// FormatDuration returns the text that ParseDuration reads as d, without the units that are zero:
// 14d, 1h30m or 1.5s.
func FormatDuration(d time.Duration) string {
	if d <= 0 {
		return d.String()
	}
	var text string
	for _, unit := range []struct {
		name string
		size time.Duration
	}{{"d", 24 * time.Hour}, {"h", time.Hour}, {"m", time.Minute}} {
		if d >= unit.size {
			text += strconv.FormatInt(int64(d/unit.size), 10) + unit.name
			d %= unit.size
		}
	}
	if d > 0 {
		text += d.String()
	}
	return text
}

// FormatBytes returns the text that ParseBytes reads as n, in the unit that gives the smallest whole number:
// 10GB, 1MiB or 1234.
func FormatBytes(n int64) string {
	best := strconv.FormatInt(n, 10)
	decimal := int64(1)
	binary := int64(1)
	count := n
	for _, prefix := range "KMGTP" {
		decimal = decimal * 1000
		binary = binary * 1024
		if n%decimal == 0 && n/decimal < count {
			count = n / decimal
			best = strconv.FormatInt(n/decimal, 10) + string(prefix) + "B"
		}
		if n%binary == 0 && n/binary < count {
			count = n / binary
			best = strconv.FormatInt(n/binary, 10) + string(prefix) + "iB"
		}
	}
	return best
}
