package storage

import (
	"bytes"
	"encoding/binary"
	"encoding/hex"
	"errors"
	"fmt"
	"io/fs"
	"strconv"

	"github.com/stelelog/stele/internal/disk/fsync"
	"github.com/stelelog/stele/internal/disk/sealed"
)

// Identity identifies the node that owns a data directory. A new directory has only the nonce
// and the names. The rest is set when the node joins a cluster.
type Identity struct {
	Nonce     Nonce  // random ID of this data directory; only Renew and Config.Unbound change it
	Name      string // the node's configured name; only Config.Unbound changes it
	Cluster   string // the cluster's name; only Config.Unbound changes it
	ClusterID ClusterID
	Epoch     uint64 // recovery epoch
	Node      NodeID // 0 until assigned
	Genesis   []byte // the cluster's initial configuration, opaque to storage; nil until known

	// Recovering is the unfinished forced recovery, or zero if there is none. Open fails while
	// it is set. If Fenced is also set, the recovery includes this directory but has not been
	// applied to it yet.
	Recovering Recovering
	// Fenced is a recovery epoch newer than Epoch that the node has seen, or 0. It means that
	// the cluster was recovered without this node, or before Recovering was applied here.
	Fenced uint64
}

// IdentityError reports that a data directory does not match the configuration.
type IdentityError struct {
	Path  string
	Field string // "format version", "node name", "cluster name", "nonce"
	Have  string // in the directory
	Want  string // as configured
}

func (e *IdentityError) Error() string {
	return fmt.Sprintf("storage: %s: the %s is %q, not %q", e.Path, e.Field, e.Have, e.Want)
}

const (
	identityFile    = "IDENTITY"
	identityKind    = "identity"
	identityVersion = 1
	// recoveredVersion is used when an identity has recovery fields, which releases that know
	// only version 1 must not ignore.
	recoveredVersion = 2
)

// encodeIdentity returns the checksummed text
//
//	stele identity 1
//	nonce <32 hexadecimal digits>
//	name "<node name>"
//	cluster "<cluster name>"
//	cluster-id <32 hexadecimal digits, zeros if unset>
//	epoch <decimal>
//	node <decimal, 0 if unset>
//	genesis <hexadecimal digits, empty if unset>
//	crc32c <8 hexadecimal digits>
//
// During a forced recovery, or once the node is fenced, it writes version 2, with three more
// lines before the checksum:
//
//	recovering <decimal: the target epoch, or 0>
//	plan <32 hexadecimal digits: the recovery's plan ID>
//	fenced <decimal: the newer epoch seen, or 0>
func encodeIdentity(id Identity) []byte {
	fields := []sealed.Field{
		{Key: "nonce", Value: id.Nonce.String()},
		{Key: "name", Value: strconv.Quote(id.Name)},
		{Key: "cluster", Value: strconv.Quote(id.Cluster)},
		{Key: "cluster-id", Value: id.ClusterID.String()},
		{Key: "epoch", Value: strconv.FormatUint(id.Epoch, 10)},
		{Key: "node", Value: strconv.FormatUint(uint64(id.Node), 10)},
		{Key: "genesis", Value: hex.EncodeToString(id.Genesis)},
	}
	if id.Recovering == (Recovering{}) && id.Fenced == 0 {
		return sealed.Encode(identityKind, identityVersion, fields)
	}

	return sealed.Encode(identityKind, recoveredVersion, append(fields,
		sealed.Field{Key: "recovering", Value: strconv.FormatUint(id.Recovering.Epoch, 10)},
		sealed.Field{Key: "plan", Value: hex.EncodeToString(id.Recovering.Plan[:])},
		sealed.Field{Key: "fenced", Value: strconv.FormatUint(id.Fenced, 10)}))
}

func decodeIdentity(text []byte) (Identity, error) {
	var id Identity
	version, err := sealed.Version(identityKind, text)
	if err != nil {
		return id, err
	}

	keys := []string{"nonce", "name", "cluster", "cluster-id", "epoch", "node", "genesis"}
	if version == recoveredVersion {
		keys = append(keys, "recovering", "plan", "fenced")
	}
	v, err := sealed.Decode(text, keys...)
	if err != nil {
		return id, err
	}

	var node uint64
	var errs [10]error // one per field
	errs[0] = decodeHex(id.Nonce[:], v[0])
	id.Name, errs[1] = strconv.Unquote(v[1])
	id.Cluster, errs[2] = strconv.Unquote(v[2])
	errs[3] = decodeHex(id.ClusterID[:], v[3])
	id.Epoch, errs[4] = strconv.ParseUint(v[4], 10, 64)
	node, errs[5] = strconv.ParseUint(v[5], 10, 64)
	id.Genesis, errs[6] = hex.DecodeString(v[6])
	if version == recoveredVersion {
		id.Recovering.Epoch, errs[7] = strconv.ParseUint(v[7], 10, 64)
		errs[8] = decodeHex(id.Recovering.Plan[:], v[8])
		id.Fenced, errs[9] = strconv.ParseUint(v[9], 10, 64)
	}
	if err := errors.Join(errs[:]...); err != nil {
		return Identity{}, err
	}

	id.Node = NodeID(node)
	if len(id.Genesis) == 0 {
		id.Genesis = nil
	}
	return id, nil
}

func decodeHex(to []byte, s string) error {
	b, err := hex.DecodeString(s)
	if err != nil || len(b) != len(to) {
		return fmt.Errorf("%q: want %d hexadecimal digits", s, 2*len(to))
	}
	copy(to, b)
	return nil
}

// readIdentity returns the identity of the directory, or an error that is
// fs.ErrNotExist if it has none.
func readIdentity(fsys FS, dir string) (Identity, error) {
	path := fsys.PathJoin(dir, identityFile)
	text, err := readSmall(fsys, path, maxSealedText)
	if err != nil {
		return Identity{}, err
	}

	version, err := sealed.Version(identityKind, text)
	if err != nil {
		return Identity{}, &DamageError{Path: path, Reason: err.Error()}
	}
	if version > recoveredVersion {
		return Identity{}, &IdentityError{
			Path:  path,
			Field: "format version",
			Have:  strconv.Itoa(version),
			Want:  strconv.Itoa(recoveredVersion),
		}
	}

	id, err := decodeIdentity(text)
	if err != nil {
		return Identity{}, &DamageError{Path: path, Reason: err.Error()}
	}
	return id, nil
}

// newIdentity durably writes the identity of a new directory, with a random nonce.
func newIdentity(fsys FS, dir, name, cluster string, random func() uint64) (Identity, error) {
	id := Identity{Nonce: newNonce(random), Name: name, Cluster: cluster}
	return id, fsync.ReplaceFile(fsys, fsys.PathJoin(dir, identityFile), encodeIdentity(id))
}

func newNonce(random func() uint64) (nonce Nonce) {
	for nonce.IsZero() {
		binary.BigEndian.PutUint64(nonce[:8], random())
		binary.BigEndian.PutUint64(nonce[8:], random())
	}
	return nonce
}

// renamed returns the identity that replaces an unbound one. Its nonce is new, because a cluster may have
// rejected the old one permanently.
func (id Identity) renamed(name, cluster string, random func() uint64) Identity {
	next := Identity{Nonce: newNonce(random), Name: name, Cluster: cluster}
	if cluster == id.Cluster {
		next.Genesis = id.Genesis
	}
	return next
}

// check compares the identity with what was configured.
func (id Identity) check(path, name, cluster string) error {
	if id.Name != name {
		return &IdentityError{Path: path, Field: "node name", Have: id.Name, Want: name}
	}
	if id.Cluster != cluster {
		return &IdentityError{Path: path, Field: "cluster name", Have: id.Cluster, Want: cluster}
	}
	return nil
}

// Identity returns the contents of the IDENTITY file. The caller must not modify Genesis. It is
// safe for concurrent use.
func (s *Store) Identity() Identity { return s.dataDir.current() }

// Fresh reports whether Open found the directory empty and initialized it.
func (s *Store) Fresh() bool { return s.dataDir.fresh }

// SetIdentity atomically and durably replaces the IDENTITY file. Changing the nonce or a name
// is an *IdentityError. After another error, the disk holds either version and Identity still
// returns the old one. It is safe for concurrent use.
func (s *Store) SetIdentity(id Identity) error {
	// Each attempt writes a new file, so none relies on the sync of an earlier one.
	return s.logs.retrier.Do(func() error { return s.dataDir.set(id) })
}

func (h *dataDir) current() Identity {
	h.mu.Lock()
	defer h.mu.Unlock()
	return h.mu.identity
}

func (h *dataDir) set(id Identity) error {
	h.mu.Lock()
	defer h.mu.Unlock()

	path := h.fs.PathJoin(h.dir, identityFile)
	old := h.mu.identity
	if id.Nonce != old.Nonce {
		return &IdentityError{Path: path, Field: "nonce", Have: old.Nonce.String(), Want: id.Nonce.String()}
	}
	if err := old.check(path, id.Name, id.Cluster); err != nil {
		return err
	}
	return h.writeLocked(id)
}

func (h *dataDir) writeLocked(id Identity) error {
	path := h.fs.PathJoin(h.dir, identityFile)
	text := encodeIdentity(id)
	if len(text) > maxSealedText {
		return fmt.Errorf("storage: %s: size %d exceeds the limit of %d bytes", path, len(text), maxSealedText)
	}
	if err := fsync.ReplaceFile(h.fs, path, text); err != nil {
		return fmt.Errorf("storage: write %s: %w", path, err)
	}

	id.Genesis = bytes.Clone(id.Genesis)
	h.mu.identity = id
	return nil
}

// isMissing reports whether err is fs.ErrNotExist.
func isMissing(err error) bool { return errors.Is(err, fs.ErrNotExist) }
