package drills

import (
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/testkit/testmain"
	"github.com/stelelog/stele/internal/testkit/virtual"
)

func TestMain(m *testing.M) { testmain.Virtual(m) }

// A drill runs in virtual time.
type drill struct {
	code    string
	subject stele.ProblemSubject // an empty Node matches any
	longer  time.Duration        // how much longer than two minutes the code may take
	// cause starts a cluster and causes the fault. It returns the node to ask, and what follows the advice.
	cause func(t *testing.T) (ask *stele.Node, remedy func())
}

var drills = slices.Concat(
	clusterDrills,
	workerDrills,
	securityDrills,
)

func TestDrills(t *testing.T) {
	for _, d := range drills {
		t.Run(d.code, func(t *testing.T) { synctest.Test(t, d.run) })
	}
}

func (d drill) run(t *testing.T) {
	node, remedy := d.cause(t)
	var all []stele.Problem
	listed := func() bool {
		var err error
		all, err = node.Problems(t.Context())
		require.NoError(t, err)
		return slices.ContainsFunc(all, d.matches)
	}
	virtual.Until(2*time.Minute+d.longer, 5*time.Second, listed)
	require.True(t, listed(), "the problems are %+v", all)
	remedy()
	virtual.Until(2*time.Minute, 5*time.Second, func() bool { return !listed() })
	require.False(t, listed(), "the problems are %+v", all)
}

func (d drill) matches(p stele.Problem) bool {
	if d.subject.Node == "" {
		p.Subject.Node = ""
	}
	return p.Code == d.code && p.Subject == d.subject && !p.Since.IsZero()
}
