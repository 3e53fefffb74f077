package metadir

import (
	"bytes"
	"fmt"
	"strconv"

	"github.com/stelelog/stele/internal/disk/sealed"
	"github.com/stelelog/stele/storage"
)

// The SETTINGS file is a sealed text (see package sealed):
//
//	stele settings 1\n
//	segment-bytes <decimal>\n
//	crc32c <8 hexadecimal digits>\n      covers all bytes before this line
//
// Other versions may differ after the first line.
const (
	settingsFile    = "SETTINGS"
	settingsKind    = "settings"
	settingsVersion = 1
	segmentKey      = "segment-bytes"
	maxSettings     = 4 << 10 // read limit, in bytes
)

func (s Settings) encode() []byte {
	return sealed.Encode(settingsKind, settingsVersion, []sealed.Field{
		{Key: segmentKey, Value: strconv.FormatInt(s.SegmentBytes, 10)},
	})
}

// decodeSettings parses the contents of the file at path. It returns a *storage.FormatError for a newer
// version and a *storage.DamageError for corruption.
func decodeSettings(path string, text []byte) (Settings, error) {
	// Unlike sealed.Version, this recognizes a newer version whatever follows its number.
	var version int
	_, err := fmt.Sscanf(string(text), "stele "+settingsKind+" %d", &version)
	if err == nil && version > settingsVersion {
		return Settings{}, &storage.FormatError{
			Path:   path,
			Reason: fmt.Sprintf("settings version %d; this release supports up to %d", version, settingsVersion),
		}
	}

	var s Settings
	values, err := sealed.Decode(text, segmentKey)
	if err == nil {
		s.SegmentBytes, err = strconv.ParseInt(values[0], 10, 64)
	}

	// Encoding the value again verifies the first line and the spelling of the number.
	if err != nil || !bytes.Equal(s.encode(), text) {
		return Settings{}, &storage.DamageError{Path: path, Reason: "truncated or corrupt settings file"}
	}
	return s, nil
}
