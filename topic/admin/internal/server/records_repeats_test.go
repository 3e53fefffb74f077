//go:build integration

package server

import (
	"testing"

	"github.com/stretchr/testify/assert"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/feature/deliver/deadletter"
	"github.com/stelelog/stele/internal/feature/deliver/ident"
	"github.com/stelelog/stele/internal/feature/mirror/mirrorstate"
)

func TestARedrivenJobIsARepeatOnlyOfItsOwnOriginal(t *testing.T) {
	const era = 7
	queue := ident.Reader{Kind: ident.Queue, Name: "q"}
	redriven := func(original stele.Record, at ident.Place) stele.Record {
		r := ident.ForRedrive(ident.ForLetter(original, queue, at), queue, at.Offset)
		r.Headers = append(r.Headers, stele.Header{Key: deadletter.Redrive, Value: []byte("t/q")})
		return r
	}
	mirrored := func(r stele.Record) stele.Record {
		source := stele.Header{Key: mirrorstate.SourceHeader, Value: []byte("edge")}
		r.Headers = append(r.Headers, source, ident.MirrorHeader([]byte("mirror/1/"), 5))
		return r
	}
	shown := ident.Place{Era: era, Offset: 5}

	for name, c := range map[string]struct {
		record      stele.Record
		first, next bool // whether it is a repeat, and whether a second redrive is
	}{
		"the original was shown":        {redriven(stele.Record{}, shown), true, true},
		"it precedes the read":          {redriven(stele.Record{}, ident.Place{Era: era, Offset: 4}), false, true},
		"a restore reused its offset":   {redriven(stele.Record{}, ident.Place{Era: era - 1, Offset: 5}), false, true},
		"its offset is in the source":   {redriven(mirrored(stele.Record{}), shown), false, true},
		"it was redriven in the source": {mirrored(redriven(stele.Record{}, shown)), false, false},
	} {
		read := repeats{source: ident.NewFixedSource(ident.Reader{Kind: ident.Queue}, era), from: 5, shown: map[ident.Place]bool{}}
		assert.Equal(t, c.first, read.has(t.Context(), 10, &c.record), name)
		assert.Equal(t, c.next, read.has(t.Context(), 11, &c.record), name)
	}
}
