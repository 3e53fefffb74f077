//go:build integration

package programs

import (
	"context"
	"errors"
	"fmt"
	"math"
	"math/rand/v2"
	"slices"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
)

const offlineTopic = "offline"

// An offlineDeletion takes the majority from a partition and deletes its topic. Two programs in three have one.
// It has its own random source and is no step, so it does not change which steps a seed draws.
type offlineDeletion struct {
	*program
	draw  *rand.Rand
	after int // the first step that it may follow
	done  bool

	victim, via int
	grace       time.Duration
}

func newOfflineDeletion(p *program) *offlineDeletion {
	draw := rand.New(rand.NewPCG(p.seed, math.MaxUint64-7))
	return &offlineDeletion{
		program: p,
		draw:    draw,
		after:   draw.IntN(6),
		done:    p.seed%3 == 1,
		grace:   drawFrom(draw, 0, 0, 30*time.Second),
	}
}

// follow runs the deletion if it is due after a step, and the cluster can afford to lose a disk.
func (d *offlineDeletion) follow(step int) {
	healthy := len(d.members(d.any)) >= 3 && len(d.members(d.ill))+len(d.leaving()) == 0
	if d.done || step < d.after || !healthy || !d.settles() {
		return
	}
	d.done = true

	fate := []string{"forced out", "replaced", "forced out", "cut off"}[d.seed%4]
	if fate == "forced out" && len(d.members(d.any)) == 3 {
		d.join()
		d.await(12*time.Minute, "a fourth member has settled", d.unsettled)
	}

	d.create()
	d.note("    the node is %s", fate)
	map[string]func(){"cut off": d.waitForCutOff, "replaced": d.replace, "forced out": d.forceOut}[fate]()

	d.await(5*time.Minute, "the offline topic is deleted", func() string {
		if t, err := d.c.Node(d.via).Internals().Meta.Topic(offlineTopic); err == nil {
			return fmt.Sprintf("it is %v", t.State)
		}
		return ""
	})
	d.c.T.Logf("an offline topic was deleted after its node was %s", fate)
}

// create makes a topic with too few replicas to survive a failure, and chooses a node of its first partition.
func (d *offlineDeletion) create() {
	cfg := stele.TopicConfig{Partitions: drawFrom[uint32](d.draw, 1, 4), Replicas: drawFrom[uint32](d.draw, 1, 2)}
	var t stele.Topic
	d.insist("the offline topic is created", func(ctx context.Context, n *stele.Node) (err error) {
		t, err = n.EnsureTopic(ctx, offlineTopic, cfg)
		return err
	})

	holder := drawFrom(d.draw, t.Partitions[0].Replicas...).Node
	d.victim = d.members(func(i int) bool { return d.ids[i] == holder })[0]
	d.via = pick(d.draw, d.members(func(i int) bool { return i != d.victim }))
	d.note("a topic with %d partitions of %d replicas loses %s, and is deleted at %s with a grace period of %v",
		cfg.Partitions, cfg.Replicas, d.name(d.victim), d.name(d.via), d.grace)
}

// begin calls DeleteTopic until the deletion has begun, and reports whether a call succeeded.
func (d *offlineDeletion) begin() (succeeded bool) {
	n := d.c.Node(d.via)
	d.await(3*time.Minute, "the deletion begins", func() string {
		ctx, cancel := context.WithTimeout(d.c.T.Context(), callWithin)
		defer cancel()
		err := n.DeleteTopic(ctx, offlineTopic, stele.WithGrace(d.grace))
		succeeded = err == nil
		d.outcome("DeleteTopic", err)

		if t, lookupErr := n.Internals().Meta.Topic(offlineTopic); lookupErr == nil && t.State == stele.TopicActive {
			return fmt.Sprint("it is active: ", err)
		}
		return ""
	})
	return succeeded
}

// waitForCutOff requires the deletion to wait for a node that is marked dead, but runs.
func (d *offlineDeletion) waitForCutOff() {
	d.c.Isolate(d.victim)
	defer d.c.Rejoin(d.victim)
	d.awaitDead()

	t, err := d.c.Node(d.via).Internals().Meta.Topic(offlineTopic)
	require.NoError(d.c.T, err, "seed %d", d.seed)
	_, holds := t.Partitions[0].On(d.ids[d.victim]) // a move for balance may have come first

	succeeded := d.begin()
	require.False(d.c.T, succeeded && holds && t.Partitions[0].Target == nil, "seed %d: the deletion did not wait", d.seed)
}

// replace gives the node a new disk, before or after the deletion begins.
func (d *offlineDeletion) replace() {
	old := d.ids[d.victim]
	d.c.PowerLoss(d.victim)

	if d.draw.IntN(2) == 0 {
		d.begin()
		d.replaceDisk(d.victim)
	} else {
		d.replaceDisk(d.victim)
		d.begin()
	}
	d.await(15*time.Minute, "the replaced member leaves", d.stillMember(old))
}

// forceOut removes the node with force. Later steps may bring its disk back.
func (d *offlineDeletion) forceOut() {
	d.c.Kill(d.victim)
	d.awaitDead()
	d.begin()

	// Until its grace period ends, the topic is in the way. Another topic may be so for good, if it needs every node.
	var blocked *stele.BlockedError
	d.await(3*time.Minute, "the decommission begins", func() string {
		ctx, cancel := context.WithTimeout(d.c.T.Context(), callWithin)
		defer cancel()
		_, err := d.c.Node(d.via).Decommission(ctx, d.name(d.victim), stele.DecommissionOptions{Force: true})

		blocked, _ = errors.AsType[*stele.BlockedError](err)
		if err == nil || (blocked != nil && blocked.Blocked[0].Code == stele.BlockReplicas) {
			return ""
		}
		return err.Error()
	})

	if blocked != nil {
		d.note("    and returns, because %v", blocked)
		d.start(d.victim)
		return
	}
	d.asked[d.victim] = true
	d.abandoned[d.diskOf(d.victim)] = true
	d.await(15*time.Minute, "the forced member leaves", d.stillMember(d.ids[d.victim]))
}

func (d *offlineDeletion) awaitDead() {
	d.await(3*time.Minute, "it is marked dead", func() string {
		if m, _ := d.c.Node(d.via).Internals().Meta.Member(d.ids[d.victim]); !m.Liveness.Dead {
			return "it counts as alive"
		}
		return ""
	})
}

// stillMember returns a condition for await.
func (d *offlineDeletion) stillMember(id stele.NodeID) func() string {
	return func() string {
		n := d.c.Node(d.via)
		if slices.ContainsFunc(n.Members(), func(m stele.Member) bool { return m.Node == id }) {
			return fmt.Sprint(n.Decommissions())
		}
		return ""
	}
}
