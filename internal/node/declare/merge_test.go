package declare

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"pgregory.net/rapid"

	"github.com/stelelog/stele/internal/feature/queue/settingrecord"
	"github.com/stelelog/stele/metastore"
)

// Whatever builds start in whatever order, and wherever they crash, retention never shrinks and an
// operator's value stays.
func TestMergeKeepsDataAndOperatorChanges(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		ages := rapid.SampledFrom([]time.Duration{0, time.Hour, 2 * time.Hour, 3 * time.Hour})
		current := topicConfig{Retention: metastore.Retention{Age: ages.Draw(t, "created")}}
		var last settingrecord.Values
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
