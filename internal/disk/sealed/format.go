// Package sealed encodes the small files of a data directory, such as FORMAT, IDENTITY and SETTINGS.
// They are human-readable and protected by a checksum:
//
//	stele <kind> <version>\n
//	<key> <value>\n                  keys in a fixed order per kind and version;
//	...                              user-supplied values are quoted as in Go
//	crc32c <8 hexadecimal digits>\n  covers all preceding bytes
//
// Readers check the version first, because it determines the format of the other lines.
package sealed

import (
	"bytes"
	"errors"
	"fmt"
	"strconv"
	"strings"

	"github.com/stelelog/stele/internal/codec"
)

// Field is one line of a checksummed text file.
type Field struct{ Key, Value string }

// Encode encodes fields as a text file that ends with a checksum.
func Encode(kind string, version int, fields []Field) []byte {
	var b bytes.Buffer
	fmt.Fprintf(&b, "stele %s %d\n", kind, version)
	for _, f := range fields {
		fmt.Fprintf(&b, "%s %s\n", f.Key, f.Value)
	}
	fmt.Fprintf(&b, "crc32c %08x\n", codec.Checksum(b.Bytes()))
	return b.Bytes()
}

// ErrMalformed is wrapped by all errors for a malformed checksummed text file.
var ErrMalformed = errors.New("malformed file")

// Version returns the format version in the first line of a checksummed text file.
func Version(kind string, text []byte) (version int, err error) {
	line, _, ok := bytes.Cut(text, []byte("\n"))
	number, found := strings.CutPrefix(string(line), "stele "+kind+" ")
	if !ok || !found {
		return 0, fmt.Errorf("%w: does not begin with %q", ErrMalformed, "stele "+kind)
	}

	version, err = strconv.Atoi(number)
	if err != nil || version < 1 || strconv.Itoa(version) != number {
		return 0, fmt.Errorf("%w: version %q", ErrMalformed, number)
	}
	return version, nil
}

const sealSize = len("crc32c 00000000\n")

// ChecksumMatches reports whether a text's last line is the checksum of what is before it.
func ChecksumMatches(text []byte) bool {
	n := len(text) - sealSize
	return n >= 0 && string(text[n:]) == fmt.Sprintf("crc32c %08x\n", codec.Checksum(text[:n]))
}

// Decode verifies the checksum and returns the values of keys. The text must have exactly
// those keys, in order.
func Decode(text []byte, keys ...string) ([]string, error) {
	if len(text) < sealSize {
		return nil, fmt.Errorf("%w: %d bytes", ErrMalformed, len(text))
	}
	if !ChecksumMatches(text) {
		return nil, fmt.Errorf("%w: checksum mismatch", ErrMalformed)
	}

	lines := strings.Split(string(text[:len(text)-sealSize]), "\n")
	if len(lines) != len(keys)+2 || lines[len(lines)-1] != "" {
		return nil, fmt.Errorf("%w: want %d lines of values", ErrMalformed, len(keys))
	}

	values := make([]string, len(keys))
	for i, key := range keys {
		value, ok := strings.CutPrefix(lines[i+1], key+" ")
		if !ok {
			return nil, fmt.Errorf("%w: line %d: want %q", ErrMalformed, i+2, key)
		}
		values[i] = value
	}
	return values, nil
}
