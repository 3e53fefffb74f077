package declare

import (
	_ "embed"
	"encoding/hex"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"pgregory.net/rapid"

	"github.com/stelelog/stele/metastore"
	"github.com/stelelog/stele/storage"
)

// Whatever builds start in whatever order, and wherever they crash, retention never shrinks and an
// operator's value stays.
func TestMergeKeepsDataAndOperatorChanges(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		ages := rapid.SampledFrom([]time.Duration{0, time.Hour, 2 * time.Hour, 3 * time.Hour})
		current := topicConfig{Retention: metastore.Retention{Age: ages.Draw(t, "created")}}
		var last owned
		byOperator := false
		t.Repeat(map[string]func(*rapid.T){
			"operator": func(*rapid.T) { current.Retention.Age, byOperator = 90*time.Minute, last != nil },
			"start": func(t *rapid.T) {
				declared := topicConfig{Retention: metastore.Retention{Age: ages.Draw(t, "age")}, Compact: rapid.Bool().Draw(t, "compact")}
				p := merge(topicFields, current, declared, topicConfig{}, last, false)
				from, to := current.Retention.Age, p.config.Retention.Age
				require.False(t, p.config.Compact)
				require.True(t, from == to || !byOperator && to == declared.Retention.Age && from != 0 && (to == 0 || to > from))
				steps := rapid.IntRange(1, 3).Draw(t, "steps")
				last = p.during
				if steps > 1 {
					current = p.config
					again := merge(topicFields, current, declared, topicConfig{}, last, false)
					require.Equal(t, p.after, again.after, "a crash does not change who owns a setting")
				}
				if steps > 2 {
					last = p.after
				}
			},
		})
	})
}

//go:embed testdata/setting-v1.hex
var goldenHex string

func TestFormat(t *testing.T) {
	want := owned{"Visibility": {"30s", "1m0s"}, "DeadLetter": {""}}
	setting := want.encode(storage.Incarnation{7})
	require.Equal(t, strings.TrimSpace(goldenHex), hex.EncodeToString([]byte(setting)))
	topic, got, err := decode(setting)
	require.NoError(t, err)
	require.Equal(t, storage.Incarnation{7}, topic)
	require.Equal(t, want, got)
	for n := range setting {
		_, _, err := decode(setting[:n])
		require.Error(t, err, "%d bytes", n)
	}
}

func FuzzFormat(f *testing.F) {
	f.Add(owned{"a": {"b", "c"}}.encode(storage.Incarnation{7}))
	f.Fuzz(func(t *testing.T, setting string) {
		if topic, o, err := decode(setting); err == nil {
			_, again, err := decode(o.encode(topic))
			require.NoError(t, err)
			require.Equal(t, o, again)
		}
	})
}
