//go:build integration

package drills

import (
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/health/problem"
	"github.com/stelelog/stele/internal/testkit/longtest"
	"github.com/stelelog/stele/internal/testkit/testcluster"
	"github.com/stelelog/stele/internal/testkit/testmain"
	"github.com/stelelog/stele/internal/testkit/virtual"
)

func TestMain(m *testing.M) { testmain.Virtual(m) }

// A drill runs in virtual time.
type drill struct {
	code    string
	subject stele.ProblemSubject // an empty Node matches any
	longer  time.Duration        // how much longer than two minutes the code may take
	lingers time.Duration        // the same for its end
	detail  string               // a part of the problem's Detail
	skip    func(testing.TB)     // longtest.SkipSlow or longtest.Skip, for a costly drill
	real    bool                 // it needs sockets, and so runs in real time
	// cause starts a cluster and causes the fault. It returns the node to ask, and what follows the advice.
	cause func(t *testing.T) (ask *stele.Node, remedy func())
	// restarting replaces cause if the advice restarts the node to ask.
	restarting func(t *testing.T) (ask func() *stele.Node, remedy func())
}

var drills = slices.Concat(
	clusterDrills,
	archiveDrills,
	restoreDrills,
	membershipDrills,
	disposalDrills,
	zoneDrills,
	partitionDrills,
	replicationDrills,
	storageDrills,
	storeDrills,
	housekeepingDrills,
	erasureDrills,
	verificationDrills,
	snapshotDrills,
	deliveryDrills,
	restoredDrills,
	timerDrills,
	rulesDrills,
	workerDrills,
	overloadDrills,
	progressDrills,
	groupDrills,
	mirrorDrills,
	sourceDrills,
	unreportedDrills,
	recurringDrills,
	removedJobDrills,
	letterDrills,
	delayDrills,
	handlerDrills,
	tenantDrills,
	droppedDrills,
	applicationDrills,
	identityDrills,
	discoveryDrills,
	securityDrills,
)

func TestDrills(t *testing.T) {
	startShell(t)
	for i, d := range drills {
		t.Run(d.code, func(t *testing.T) {
			if i >= len(clusterDrills) {
				longtest.SkipSlow(t) // together they take many seconds
			}
			if d.skip != nil {
				d.skip(t)
			}
			if d.real {
				d.run(t)
			} else {
				virtual.Test(t, d.run)
			}
		})
	}
}

func TestEveryCodeHasADrill(t *testing.T) {
	var missing []string
	for _, k := range problem.Kinds {
		if !slices.ContainsFunc(drills, func(d drill) bool { return d.code == k.Code }) {
			missing = append(missing, k.Code)
		}
	}
	require.Empty(t, missing)
}

func (d drill) run(t *testing.T) {
	ask, remedy := d.start(t)
	var all []stele.Problem
	listed := func() bool {
		var err error
		all, err = ask().Problems(t.Context())
		require.NoError(t, err)
		return slices.ContainsFunc(all, d.matches)
	}
	virtual.Until(2*time.Minute+d.longer, 5*time.Second, listed)
	require.True(t, listed(), "the problems are %+v", all)
	require.Contains(t, all[slices.IndexFunc(all, d.matches)].Detail, d.detail)
	remedy()
	virtual.Until(2*time.Minute+d.lingers, 5*time.Second, func() bool { return !listed() })
	require.False(t, listed(), "the problems are %+v", all)
}

func (d drill) start(t *testing.T) (ask func() *stele.Node, remedy func()) {
	if d.restarting != nil {
		return d.restarting(t)
	}
	node, remedy := d.cause(t)
	return func() *stele.Node { return node }, remedy
}

func (d drill) matches(p stele.Problem) bool {
	if d.subject.Node == "" {
		p.Subject.Node = ""
	}
	return p.Code == d.code && p.Subject == d.subject && !p.Since.IsZero()
}

// startSimulated starts a cluster whose disks and transports a drill can reach. Its nodes have the names of topictest's.
func startSimulated(t *testing.T, nodes int, configure func(*stele.Config)) *testcluster.Cluster {
	c := testcluster.New(testcluster.Options{Nodes: nodes, Config: configure, Name: func(i int) string { return fmt.Sprint("node-", i) }})
	c.T = t
	t.Cleanup(func() {
		for i := range c.Size() {
			if c.Node(i) != nil {
				c.Kill(i)
			}
		}
	})
	c.StartAll()
	c.Sleep(10 * time.Second) // for the cluster version
	return c
}
