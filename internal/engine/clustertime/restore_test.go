package clustertime

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

func TestARepeatedRestoreInheritsItsStepOnce(t *testing.T) {
	const taken = 10 * day // in 1970
	l := line{steady: span{today, today}}
	var last *line
	for range 8 {
		l.steady = l.steady.add(time.Minute)
		added, _ := l.inherit(line{}, taken)
		last = new(added.with(last))
		l = l.with(last)
		require.Equal(t, (taken - day).Milliseconds(), Reading{line: l}.Cutoff(day))
	}
}

func TestStepsOfManyRestoresDoNotOverflow(t *testing.T) {
	l := line{steady: span{today, today}}
	for i := range time.Duration(10 * maxSteps) {
		added, _ := l.inherit(line{}, i*time.Hour)
		l = l.with(&added)
		require.Negative(t, Reading{line: l}.Cutoff(day), "restore %d", i)
	}
}
