package membership

import (
	"time"

	"github.com/stelelog/stele/metastore"
)

// silentForVersion is the time without contact after which a member no longer blocks a cluster
// version upgrade.
const silentForVersion = 10 * time.Minute

// nextVersion returns the newest cluster version that every member has announced support for in
// this term, and at least the current version. A majority of the voters must have made an
// announcement. Every member must support the version, because one that skipped an unknown
// command would diverge.
//
// A member is ignored if this leader has had neither a heartbeat nor a raft message from it for
// ten minutes. Otherwise a lost member would hold the version back for ever. If it returns
// with an outdated build, it stops with an error.
//
// If a new incarnation has requested to replace a member, its supported version counts as soon
// as admit would allow the replacement. This avoids the ten-minute wait after a disk is lost.
func nextVersion(f *Facts) uint64 {
	if !f.Leads {
		return f.Version
	}

	var oldest metastore.CommandType
	first := true
	for i := range f.Members {
		k := &f.Members[i]
		if k.gone() {
			continue
		}
		if applies := f.supported(k); first || applies < oldest {
			oldest = applies
			first = false
		}
	}

	if !f.quorum(f.Conf, func(k *Known) bool { return k.Announced > 0 }) {
		return f.Version
	}
	return max(f.Version, metastore.VersionOf(oldest))
}

// supported returns the newest command type announced by k, or by the incarnation that is about
// to replace it.
func (f *Facts) supported(k *Known) metastore.CommandType {
	if k.Wanted > 0 && f.replaceable(k) && k.Idle >= f.Rules.ReplaceAfter {
		return k.Wanted
	}
	return k.Announced
}

// gone reports whether k has been absent for so long that it no longer blocks an upgrade.
func (k *Known) gone() bool {
	return k.Announced == 0 && min(k.Silent, k.Idle) >= silentForVersion
}

// membersBehind returns the names of the members that have not announced, in this term, support for
// the newest cluster version that this build knows. They are sorted by node ID. It returns nil
// unless f.Leads.
func membersBehind(f *Facts) (names []string) {
	if !f.Leads || f.Version >= metastore.NewestVersion {
		return nil
	}

	for i := range f.Members {
		k := &f.Members[i]
		if !k.gone() && metastore.VersionOf(f.supported(k)) < metastore.NewestVersion {
			names = append(names, k.Name)
		}
	}
	return names
}
