package inspect

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
)

// comparison is what the replicas of one partition have in common.
type comparison struct {
	Topic       string             `json:"topic"`
	Partition   uint32             `json:"partition"`
	Incarnation string             `json:"incarnation"`
	Replicas    []*comparedReplica `json:"replicas"`
	End         int64              `json:"end"` // the highest watermark that any of them has
	Result      string             `json:"result"`
	// Why it was not compared, or what was left out.
	Why string `json:"why,omitempty"`
}

// Results of a comparison.
const (
	// ResultEqual: all replicas have the same records, each as far as it goes,
	// and either none or at least two have any. One that lags is not corrupt.
	ResultEqual     = "equal"
	resultDifferent = "different"
	// resultPartly: the same records, as far as they could be read, and one could
	// not be read to its end.
	resultPartly      = "partly"
	resultNotCompared = "not compared"
)

// comparedReplica is a replica beside the longest one of its partition that begins where it does.
type comparedReplica struct {
	Dir           string `json:"dir"`
	Start         int64  `json:"start_offset"`
	HighWatermark int64  `json:"high_watermark"`  // up to which it was read, and compared
	Broken        string `json:"error,omitempty"` // why it was not read to its end
	Compared      bool   `json:"compared"`        // with at least one other replica
	Same          bool   `json:"same"`            // it was compared, and does not differ from the longest one
}

type placeKey struct {
	topic, incarnation string
	partition          uint32
}

// Compare compares the replicas of each partition.
func (all *Inspection) Compare() {
	var keys []placeKey
	of := map[placeKey][]*group{}
	dirs := map[*group]string{}
	for _, d := range all.Directories {
		for _, g := range d.Groups {
			if g.Topic == "" || g.SetAside {
				continue
			}
			k := placeKey{g.Topic, g.Incarnation, g.Partition}
			if of[k] == nil {
				keys = append(keys, k)
			}
			of[k] = append(of[k], g)
			dirs[g] = d.Dir
		}
	}

	for _, k := range keys {
		c := compareGroups(of[k])
		c.Topic = k.topic
		c.Incarnation = k.incarnation
		c.Partition = k.partition
		for i, g := range of[k] {
			c.Replicas[i].Dir = dirs[g]
		}
		all.Compared = append(all.Compared, c)
		all.Damaged = all.Damaged || c.Result == resultDifferent
	}
}

// compareGroups compares each replica of a partition with the longest one that begins where it does, up to
// its own end. A group is one directory's replica.
func compareGroups(groups []*group) *comparison {
	longest := slices.MaxFunc(groups, byLength)
	c := &comparison{End: longest.HighWatermark, Result: ResultEqual}

	// These count replicas. One with another start or compaction pass than the longest cannot be compared with it.
	nonEmpty := 0
	broken := 0
	otherStart := 0
	otherPass := 0
	for _, g := range groups {
		r := &comparedReplica{Start: g.Start, HighWatermark: g.HighWatermark, Broken: g.Broken}
		r.Compared, r.Same = compareWithPeers(g, groups)
		c.Replicas = append(c.Replicas, r)
		if g.Broken != "" {
			broken++
		}
		if g.HighWatermark == 0 { // it has none of the records, wherever they begin
			continue
		}

		nonEmpty++
		if g.Start != longest.Start {
			otherStart++
		} else if g.Compaction != longest.Compaction {
			otherPass++
		}
	}

	different := slices.ContainsFunc(c.Replicas, func(r *comparedReplica) bool { return r.Compared && !r.Same })
	switch {
	case different:
		c.Result = resultDifferent
	case len(groups) < 2:
		c.Result = resultNotCompared
		c.Why = "fewer than two replicas"
	case broken > 0:
		c.Result = resultPartly
	case otherStart > 0:
		c.Result = resultNotCompared
		c.Why = "they begin at different offsets"
	case otherPass > 0:
		c.Result = resultNotCompared
		c.Why = "they begin at different compaction passes"
	case nonEmpty == 1:
		c.Result = resultNotCompared
		c.Why = "only one replica has records"
	}
	return c
}

func byLength(a, b *group) int { return cmp.Compare(a.HighWatermark, b.HighWatermark) }

// compareWithPeers compares g with the longest of the replicas whose hashes cover the same records. all includes g.
func compareWithPeers(g *group, all []*group) (compared, same bool) {
	if g.HighWatermark == 0 {
		// Without records, it can only be like the others in an empty partition.
		mayHaveRecords := func(other *group) bool { return other.HighWatermark > 0 || other.Broken != "" }
		empty := len(all) > 1 && !slices.ContainsFunc(all, mayHaveRecords)
		return empty, empty
	}

	peers := slices.DeleteFunc(slices.Clone(all), func(other *group) bool {
		return other.HighWatermark == 0 || other.Start != g.Start || other.Compaction != g.Compaction
	})
	if len(peers) < 2 {
		return false, false
	}

	sum, ok := slices.MaxFunc(peers, byLength).sumAt(g.HighWatermark)
	own, _ := g.sumAt(g.HighWatermark)
	return true, ok && sum == own
}

// sumAt is the hash of the records below an offset; false if no entry of this
// replica ends there, though one of another does: then they differ.
func (g *group) sumAt(next int64) (digest, bool) {
	if next == g.Start {
		return newRecordHash().sum(), true
	}
	i, ok := slices.BinarySearchFunc(g.states, next, func(s recordState, next int64) int { return cmp.Compare(s.next, next) })
	if !ok {
		return digest{}, false
	}
	return g.states[i].sum, true
}

// text says what is worth saying of a comparison.
func (c *comparison) text() string {
	switch {
	case c.Result == resultDifferent:
		return "DIFFERENT: " + c.differences()
	case c.Result == resultNotCompared:
		return fmt.Sprintf("not compared: %s; %s", c.Why, c.ends())
	case c.Result == resultPartly:
		return "compared only " + c.brokenEnds()
	case c.Even():
		return ""
	}
	return "equal, each as far as it goes: " + c.ends()
}

func (c *comparison) ends() string {
	var ends []string
	for _, r := range c.Replicas {
		ends = append(ends, fmt.Sprintf("%s has [%d, %d)", r.Dir, r.Start, r.HighWatermark))
	}
	return strings.Join(ends, ", ")
}

func (c *comparison) brokenEnds() string {
	var ends []string
	for _, r := range c.Replicas {
		if r.Broken != "" {
			ends = append(ends, fmt.Sprintf("up to %d of %d, as %s cannot be read further", r.HighWatermark, c.End, r.Dir))
		}
	}
	return strings.Join(ends, ", ")
}

// differences names the replicas that are not as the longest one, which may be
// the wrong one itself.
func (c *comparison) differences() string {
	var as, others, skipped []string
	for _, r := range c.Replicas {
		switch {
		case !r.Compared:
			skipped = append(skipped, r.Dir)
		case r.Same:
			as = append(as, r.Dir)
		default:
			others = append(others, fmt.Sprintf("%s below offset %d", r.Dir, r.HighWatermark))
		}
	}

	text := fmt.Sprintf("%s from %s", strings.Join(others, ", "), strings.Join(as, " and "))
	if len(skipped) > 0 {
		text += "; not compared: " + strings.Join(skipped, ", ")
	}
	return text
}

// Even reports whether no replica knows more than another.
func (c *comparison) Even() bool {
	for _, r := range c.Replicas {
		if r.HighWatermark != c.End {
			return false
		}
	}
	return true
}

// Summary counts the partitions by result. It claims equality of those only that
// were compared.
func (all *Inspection) Summary() string {
	by := map[string]int{}
	for _, c := range all.Compared {
		by[c.Result]++
	}
	text := fmt.Sprintf("%d of %d partitions are equal on all replicas given, each as far as it goes", by[ResultEqual], len(all.Compared))
	for _, of := range []struct{ result, text string }{
		{resultDifferent, "different"},
		{resultPartly, "compared only in part"},
		{resultNotCompared, "not compared"},
	} {
		if n := by[of.result]; n > 0 {
			text += fmt.Sprintf("; %s: %d", of.text, n)
		}
	}
	return text
}
