package storage

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"slices"
	"strconv"
	"strings"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/stelelog/stele/internal/codec"
)

// The small files of a data directory (FORMAT, IDENTITY, markers and reasons) are "sealed
// texts": human-readable and protected by a checksum.
//
//	stele <kind> <version>\n
//	<key> <value>\n                  keys in a fixed order per kind and version;
//	...                              user-supplied values are quoted as in Go
//	crc32c <8 hexadecimal digits>\n  covers all preceding bytes
//
// Readers check the version first, because it determines the format of the other lines.

// maxSealedText is the maximum size of a checksummed text file. The largest value is the initial
// cluster configuration, at a few hundred bytes per member.
const maxSealedText = 4 << 20

// field is one line of a checksummed text file.
type field struct{ key, value string }

// encodeSealed encodes fields as a text file that ends with a checksum.
func encodeSealed(kind string, version int, fields []field) []byte {
	var b bytes.Buffer
	fmt.Fprintf(&b, "stele %s %d\n", kind, version)
	for _, f := range fields {
		fmt.Fprintf(&b, "%s %s\n", f.key, f.value)
	}
	fmt.Fprintf(&b, "crc32c %08x\n", codec.Checksum(b.Bytes()))
	return b.Bytes()
}

// errSealed is wrapped by all errors for a malformed checksummed text file.
var errSealed = errors.New("malformed file")

// sealedVersion returns the format version in the first line of a checksummed text file.
func sealedVersion(kind string, text []byte) (version int, err error) {
	line, _, ok := bytes.Cut(text, []byte("\n"))
	number, found := strings.CutPrefix(string(line), "stele "+kind+" ")
	if !ok || !found {
		return 0, fmt.Errorf("%w: does not begin with %q", errSealed, "stele "+kind)
	}

	version, err = strconv.Atoi(number)
	if err != nil || version < 1 || strconv.Itoa(version) != number {
		return 0, fmt.Errorf("%w: version %q", errSealed, number)
	}
	return version, nil
}

const sealSize = len("crc32c 00000000\n")

// checksumMatches reports whether a text's last line is the checksum of what is before it.
func checksumMatches(text []byte) bool {
	n := len(text) - sealSize
	return n >= 0 && string(text[n:]) == fmt.Sprintf("crc32c %08x\n", codec.Checksum(text[:n]))
}

// decodeSealed verifies the checksum and returns the values of keys. The text must have exactly
// those keys, in order.
func decodeSealed(text []byte, keys ...string) ([]string, error) {
	if len(text) < sealSize {
		return nil, fmt.Errorf("%w: %d bytes", errSealed, len(text))
	}
	if !checksumMatches(text) {
		return nil, fmt.Errorf("%w: checksum mismatch", errSealed)
	}

	lines := strings.Split(string(text[:len(text)-sealSize]), "\n")
	if len(lines) != len(keys)+2 || lines[len(lines)-1] != "" {
		return nil, fmt.Errorf("%w: want %d lines of values", errSealed, len(keys))
	}

	values := make([]string, len(keys))
	for i, key := range keys {
		value, ok := strings.CutPrefix(lines[i+1], key+" ")
		if !ok {
			return nil, fmt.Errorf("%w: line %d: want %q", errSealed, i+2, key)
		}
		values[i] = value
	}
	return values, nil
}

// readSmall reads a whole file that is known to be small.
func readSmall(fsys FS, path string, limit int64) ([]byte, error) {
	f, err := fsys.Open(path)
	if err != nil {
		return nil, err
	}
	defer f.Close()

	text, err := io.ReadAll(io.LimitReader(f, limit+1))
	if err != nil {
		return nil, &DamageError{Path: path, Reason: "cannot be read", Err: err}
	}
	if int64(len(text)) > limit {
		return nil, &DamageError{Path: path, Reason: fmt.Sprintf("is larger than %d bytes", limit)}
	}
	return text, nil
}

// replaceFile atomically and durably replaces the file at path with data.
func replaceFile(fsys FS, path string, data []byte) error {
	temp := path + tempSuffix
	if err := writeSynced(fsys, temp, data); err != nil {
		return err
	}
	if err := fsys.Rename(temp, path); err != nil {
		return err
	}
	return syncDir(fsys, fsys.PathDir(path))
}

// tempSuffix is the suffix of temporary files.
const tempSuffix = ".tmp"

// writeSynced writes a new file and syncs its content. Its name is not durable.
func writeSynced(fsys FS, path string, data []byte) error {
	f, err := fsys.Create(path, vfs.WriteCategoryUnspecified)
	if err != nil {
		return err
	}
	// vfs.File.Write may modify its argument.
	if _, err = f.Write(bytes.Clone(data)); err == nil {
		err = f.Sync()
	}
	return errors.Join(err, f.Close())
}

// syncDir makes the entries of a directory durable.
func syncDir(fsys FS, path string) error {
	d, err := fsys.OpenDir(path)
	if err != nil {
		return err
	}
	return errors.Join(d.Sync(), d.Close())
}

// listSorted lists a directory in the order of the names.
func listSorted(fsys FS, dir string) ([]string, error) {
	names, err := fsys.List(dir)
	slices.Sort(names)
	return names, err
}

// exists reports whether there is something at path.
func exists(fsys FS, path string) (bool, error) {
	_, err := fsys.Stat(path)
	if errors.Is(err, fs.ErrNotExist) {
		return false, nil
	}
	return err == nil, err
}
