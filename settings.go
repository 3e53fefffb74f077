package stele

import (
	"bytes"
	"cmp"
	"errors"
	"fmt"
	"io"
	"io/fs"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/stelelog/stele/internal/codec"
	"github.com/stelelog/stele/storage"
)

// The SETTINGS file in the metadata directory holds the settings that are fixed when a data
// directory is created:
//
//	stele settings 1\n
//	segment-bytes <decimal>\n
//	crc32c <8 hexadecimal digits>\n      covers all bytes before this line
//
// Other versions may differ after the first line.
const (
	settingsFile    = "SETTINGS"
	settingsVersion = 1
	maxSettings     = 4 << 10 // read limit, in bytes
)

// settings holds the contents of the SETTINGS file.
type settings struct{ segmentBytes int64 }

func (s settings) encode() []byte {
	b := fmt.Appendf(nil, "stele settings %d\nsegment-bytes %d\n", settingsVersion, s.segmentBytes)
	return fmt.Appendf(b, "crc32c %08x\n", codec.Checksum(b))
}

// decodeSettings parses the contents of the file at path. It returns a *FormatError for a newer
// version and a *DamageError for corruption.
func decodeSettings(path string, text []byte) (settings, error) {
	var s settings
	var version int
	line, _, _ := bytes.Cut(text, []byte("\n"))
	_, err := fmt.Sscanf(string(line), "stele settings %d", &version)
	if err == nil && version > settingsVersion {
		return settings{}, &FormatError{
			Path:   path,
			Reason: fmt.Sprintf("settings version %d; this release supports up to %d", version, settingsVersion),
		}
	}

	// Encoding the parsed values again verifies the checksum and every other byte.
	_, err = fmt.Sscanf(string(text), "stele settings %d\nsegment-bytes %d\n", &version, &s.segmentBytes)
	if err != nil || !bytes.Equal(s.encode(), text) {
		return settings{}, &DamageError{Path: path, Reason: "truncated or corrupt settings file"}
	}
	return s, nil
}

// loadSettings returns the directory's settings, and durably writes them on first use. joined
// is the segment size of the cluster that the node joined, or 0. It returns a *ConfigError if
// cfg conflicts with the settings.
func loadSettings(fsys storage.FS, dir string, cfg *Config, joined int64) (settings, error) {
	path := fsys.PathJoin(dir, settingsFile)
	text, err := readSettings(fsys, path)
	var s settings
	switch {
	case errors.Is(err, fs.ErrNotExist):
		s.segmentBytes = cmp.Or(joined, cfg.SegmentBytes, defaultSegment)
		if err := s.check(cfg, "the cluster's value"); err != nil {
			return s, err
		}
		err = writeSettings(fsys, dir, s)
	case err == nil:
		if s, err = decodeSettings(path, text); err != nil {
			return s, err
		}
	}
	if err != nil {
		return s, fmt.Errorf("stele: settings in %s: %w", path, err)
	}

	return s, s.check(cfg, "the value stored in "+cfg.Dir)
}

// check returns a *ConfigError if cfg conflicts with s. why names the source of s.
func (s settings) check(cfg *Config, why string) error {
	if cfg.SegmentBytes == 0 || cfg.SegmentBytes == s.segmentBytes {
		return nil
	}
	return &ConfigError{"SegmentBytes", cfg.SegmentBytes, fmt.Sprintf("%d, %s", s.segmentBytes, why)}
}

func readSettings(fsys storage.FS, path string) ([]byte, error) {
	f, err := fsys.Open(path)
	if err != nil {
		return nil, err
	}
	text, err := io.ReadAll(io.LimitReader(f, maxSettings))
	return text, errors.Join(err, f.Close())
}

// writeSettings replaces the file atomically.
func writeSettings(fsys storage.FS, dir string, s settings) error {
	path := fsys.PathJoin(dir, settingsFile)
	f, err := fsys.Create(path+"~", vfs.WriteCategoryUnspecified)
	if err != nil {
		return err
	}
	_, err = f.Write(s.encode())
	if err == nil {
		err = f.Sync()
	}
	if err = errors.Join(err, f.Close()); err != nil {
		return err
	}

	if err := fsys.Rename(path+"~", path); err != nil {
		return err
	}

	// The rename is durable only once the directory is synced.
	d, err := fsys.OpenDir(dir)
	if err != nil {
		return err
	}
	return errors.Join(d.Sync(), d.Close())
}
