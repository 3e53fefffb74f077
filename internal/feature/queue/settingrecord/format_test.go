package settingrecord

import (
	_ "embed"
	"encoding/hex"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele/storage"
)

//go:embed testdata/setting-v1.hex
var goldenHex string

func TestFormat(t *testing.T) {
	want := Values{"Visibility": {"30s", "1m0s"}, "DeadLetter": {""}}
	setting := want.Encode(storage.Incarnation{7})
	require.Equal(t, strings.TrimSpace(goldenHex), hex.EncodeToString([]byte(setting)))
	topic, got, err := Decode(setting)
	require.NoError(t, err)
	require.Equal(t, storage.Incarnation{7}, topic)
	require.Equal(t, want, got)
	for n := range setting {
		_, _, err := Decode(setting[:n])
		require.Error(t, err, "%d bytes", n)
	}
}

func FuzzFormat(f *testing.F) {
	f.Add(Values{"a": {"b", "c"}}.Encode(storage.Incarnation{7}))
	f.Fuzz(func(t *testing.T, setting string) {
		if topic, o, err := Decode(setting); err == nil {
			_, again, err := Decode(o.Encode(topic))
			require.NoError(t, err)
			require.Equal(t, o, again)
		}
	})
}
