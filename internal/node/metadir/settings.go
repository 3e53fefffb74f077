package metadir

import (
	"errors"
	"fmt"
	"io"
	"io/fs"

	"github.com/stelelog/stele/internal/disk/fsync"
	"github.com/stelelog/stele/storage"
)

// Settings are fixed when a data directory first becomes a member.
type Settings struct{ SegmentBytes int64 }

// LoadSettings returns the settings of a data directory. If it has none, LoadSettings durably writes
// those that initial returns, or returns its error.
func LoadSettings(fsys storage.FS, dataDir string, initial func() (Settings, error)) (Settings, error) {
	dir := Path(fsys, dataDir)
	if err := fsys.MkdirAll(dir, 0o750); err != nil {
		return Settings{}, fmt.Errorf("stele: create %s: %w", dir, err)
	}

	path := fsys.PathJoin(dir, settingsFile)
	text, err := readText(fsys, path)
	if err == nil {
		return decodeSettings(path, text)
	}

	var s Settings
	if errors.Is(err, fs.ErrNotExist) {
		if s, err = initial(); err != nil {
			return Settings{}, err
		}
		err = fsync.ReplaceFile(fsys, path, s.encode())
	}
	if err != nil {
		return Settings{}, fmt.Errorf("stele: settings in %s: %w", path, err)
	}
	return s, nil
}

// ReadSettings returns the settings of a data directory, or otherwise if it has none. It writes nothing.
func ReadSettings(fsys storage.FS, dataDir string, otherwise Settings) (Settings, error) {
	path := fsys.PathJoin(dataDir, Name, settingsFile)
	text, err := readText(fsys, path)
	if errors.Is(err, fs.ErrNotExist) {
		return otherwise, nil
	}
	if err != nil {
		return Settings{}, err
	}
	return decodeSettings(path, text)
}

func readText(fsys storage.FS, path string) ([]byte, error) {
	f, err := fsys.Open(path)
	if err != nil {
		return nil, err
	}
	text, err := io.ReadAll(io.LimitReader(f, maxSettings))
	return text, errors.Join(err, f.Close())
}
