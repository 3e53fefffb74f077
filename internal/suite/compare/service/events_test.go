//go:build integration

package service

import (
	"cmp"
	"math/rand/v2"
	"slices"
	"time"

	"github.com/stelelog/stele"
)

type eventKind string

const (
	stall        eventKind = "stall"        // of one disk
	stallOfAll   eventKind = "stall-all"    // of all disks
	crash        eventKind = "crash"        // and a restart
	fullDisk     eventKind = "full-disk"    // another program fills it
	isolation    eventKind = "isolation"    // all links to the members are cut
	cutLink      eventKind = "cut-link"     // the link to one member is cut
	shutdown     eventKind = "shutdown"     // and a restart
	join         eventKind = "join"         // of a further member
	decommission eventKind = "decommission" // of a member that does not run the service
	storeOutage  eventKind = "store-outage" // the archive's store fails all requests

	// These have a load of their own; see bulk_test.go.
	crawl        eventKind = "crawl"         // of a member's link
	crawlingPath eventKind = "crawling-path" // from one replica to one client
	fullDisks    eventKind = "full-disks"    // of all members
)

// kinds repeats the frequent events, and those that few scenarios allow.
var kinds = []eventKind{
	stall, stallOfAll, crash, crash, fullDisk, isolation, cutLink, shutdown, shutdown, join, decommission, decommission,
	storeOutage,
}

// An event happens to one machine. Its times count from the start of the first event.
type event struct {
	kind       eventKind
	machine    int
	others     int // the following members, which a shutdown stops too
	at, length time.Duration
}

// drawEvents returns up to two events, which happen to different machines and overlap.
func drawEvents(random *rand.Rand, s scenario) (events []event) {
	const second = time.Second

	if random.IntN(8) == 0 || (s.archive && random.IntN(2) == 0) {
		return drawJointStop(random, s)
	}

	for count := oneOf(random, 0, 1, 2, 2, 2, 2, 2, 2); len(events) < count; {
		e := event{
			kind:    oneOf(random, kinds...),
			machine: oneOf(random, random.IntN(s.members), oneOf(random, s.machines...)),
			length:  oneOf(random, 1*second, 2*second, 5*second, 5*second, 12*second, 12*second, 12*second, 75*second),
		}

		// Deploys are far more frequent than faults, so they are what a fault most often meets.
		if len(events) > 0 && random.IntN(5) < 2 {
			e.kind = shutdown
			e.machine = oneOf(random, s.machines...)
		}

		switch e.kind {
		case stall, stallOfAll:
			e.length = oneOf(random, second/2, second, 3*second)
		case shutdown:
			e.length = s.stopTime()
		case join, decommission:
			e.length = 12 * second
		}

		if len(events) > 0 {
			e.at = time.Duration(random.Int64N(int64(events[0].length))).Round(second / 10)
		}
		if s.allows(e, events) {
			events = append(events, e)
		}
	}
	return events
}

// drawJointStop returns the shutdown of two members or of all, which may meet an outage of the store.
func drawJointStop(random *rand.Rand, s scenario) []event {
	stop := event{
		kind:    shutdown,
		machine: random.IntN(s.members),
		others:  oneOf(random, 1, s.members-1),
		length:  s.stopTime(),
	}
	if !s.archive || random.IntN(3) > 0 {
		return []event{stop}
	}

	stop.length += s.stopTimeout / 3
	return []event{{kind: storeOutage, machine: stop.machine, length: stop.length}, stop}
}

// stopTime returns how long a deploy waits for a process before it kills it.
func (s scenario) stopTime() time.Duration {
	length := 12 * time.Second
	if s.archive {
		length += drain
	}
	if s.disposable {
		length += handOver
	}
	return length
}

// machinesOf returns the machines to which an event happens.
func (s scenario) machinesOf(e event) []int {
	machines := []int{e.machine}
	for i := range e.others {
		machines = append(machines, (e.machine+1+i)%s.members)
	}
	return machines
}

func (s scenario) allows(e event, earlier []event) bool {
	if slices.ContainsFunc(earlier, func(other event) bool { return other.machine == e.machine }) {
		return false
	}

	switch e.kind {
	case crash, isolation, cutLink, shutdown:
		return true
	case storeOutage:
		return s.archive && (len(earlier) == 0 || earlier[0].kind != storeOutage)
	case decommission:
		threeStay := s.members > 3 && (len(earlier) == 0 || earlier[0].kind != decommission)
		return threeStay && e.machine < s.members && !slices.Contains(s.machines, e.machine)
	}
	return e.machine < s.members
}

// bystander returns a member to which no event happens, or the first if all stop.
func (s scenario) bystander() int {
	for member := range s.members {
		if !slices.ContainsFunc(s.events, func(e event) bool { return slices.Contains(s.machinesOf(e), member) }) {
			return member
		}
	}
	return 0
}

type step struct {
	at time.Duration
	do func()
}

// playEvents returns when the last event has ended. All steps run on the test's goroutine, as topictest requires.
func (c *cluster) playEvents() {
	var steps []step
	for _, e := range c.events {
		own := []step{{e.length * 9 / 10, func() { c.noteProblems() }}}
		if e.kind == shutdown {
			for _, machine := range c.machinesOf(e) {
				own = append(own, c.stopSteps(e, machine)...)
			}
		} else {
			begin, end := c.stepsOf(e)
			own = append(own, step{0, begin}, step{e.length, end})
		}

		for _, s := range own {
			steps = append(steps, step{e.at + s.at, s.do})
		}
	}
	slices.SortStableFunc(steps, func(a, b step) int { return cmp.Compare(a.at, b.at) })

	began := time.Now()
	for _, s := range steps {
		time.Sleep(time.Until(began.Add(s.at)))
		s.do()
	}
}

func (c *cluster) stepsOf(e event) (begin, end func()) {
	nothing := func() {}

	switch e.kind {
	case stall:
		return func() { c.stallDisk(e.machine, e.length) }, nothing

	case stallOfAll:
		return func() {
			for member := range c.Len() {
				c.stallDisk(member, e.length)
			}
		}, nothing

	case crash:
		return func() { c.kill(e.machine) }, func() { c.restart(e.machine) }

	case fullDisk:
		return func() { c.FillDisk(e.machine) }, func() { c.FreeDisk(e.machine) }

	case crawl, crawlingPath, fullDisks:
		return c.beginBulk, c.endBulk

	case isolation, cutLink:
		return func() { c.cut(e) }, c.Heal

	case storeOutage:
		return func() { c.storeIsDown.Store(true) }, func() { c.storeIsDown.Store(false) }

	case join:
		return func() {
			c.ledger.call("join", func(int) error {
				c.startDaemon(c.Add())
				return nil
			})
		}, nothing
	}
	return func() { c.decommission(e.machine) }, nothing
}

func (c *cluster) cut(e event) {
	switch isClient := e.machine >= c.members; {
	case isClient && e.kind == isolation:
		c.CutClient(c.nodeOf(e.machine))
	case isClient:
		c.CutClient(c.nodeOf(e.machine), c.bystander())
	case e.kind == isolation:
		c.Partition(e.machine)
	default:
		c.Cut(e.machine, c.bystander())
	}
}

func (c *cluster) decommission(member int) {
	operator := c.Node(c.bystander())
	name := c.Node(member).Name()

	c.running.Go(func() {
		c.ledger.call("decommission", func(int) error {
			d, err := operator.Decommission(c.ctx, name, stele.DecommissionOptions{WhenPossible: true})
			if err != nil {
				return err
			}
			return d.Wait(c.ctx)
		})
	})
}
