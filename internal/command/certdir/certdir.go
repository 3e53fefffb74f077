// Package certdir keeps the directory of the command "cert": two authorities, and for each member, client and
// operator a directory with all that it needs.
//
//	authorities/   members.crt  members.key  clients.crt  clients.key
//	members/NAME/  tls.crt  tls.key  ca.crt  clients.crt  token
//	clients/NAME/  tls.crt  tls.key  ca.crt
//	operator/      ca.crt  token
//
// Keys are written once and never replaced. Old and new certificates therefore work with each other, files can be
// copied in any order, and a call that was interrupted can be repeated. Calls on one directory must not overlap.
package certdir

import (
	"bytes"
	"crypto/rand"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"time"

	"github.com/stelelog/stele/internal/text/textfile"
)

// The files of a member, client or operator. The first three have the names of a Kubernetes TLS Secret.
const (
	CertFile     = "tls.crt"
	KeyFile      = "tls.key"
	CAFile       = "ca.crt"
	ClientCAFile = "clients.crt"
	TokenFile    = "token"
)

// A Role is the subdirectory of those whose certificates an authority signs, and that authority's name.
type Role string

// The roles.
const (
	Members Role = "members"
	Clients Role = "clients"
)

// OperatorDir is the subdirectory for the command.
const OperatorDir = "operator"

const authoritiesDir = "authorities"

// A Request asks for a certificate.
type Request struct {
	Role Role
	Dir  string // the name of its directory
	// Names are those of nodes and hosts, and IP addresses. They are added to those of an existing certificate.
	Names []string
}

// A Change is what Apply does. It always restores missing copies of the authorities and the token.
type Change struct {
	Init     bool // create the authorities if the directory has none
	Add      []Request
	Renew    bool // sign all certificates again
	NewToken bool
	// Valid is how long the certificates that are signed last. If it is 0, they last for DefaultValid, and at
	// least as long as those that they replace.
	Valid time.Duration
}

// A State says what Apply has done to a certificate.
type State string

// The states.
const (
	Kept    State = "kept"
	Created State = "created"
	Renewed State = "renewed"
)

// An Entry describes a certificate.
type Entry struct {
	Path  string    `json:"path"`
	Names []string  `json:"names,omitempty"`
	Until time.Time `json:"until"`
	State State     `json:"state"`
}

// IsRoot reports whether dir is the whole directory, rather than one of its parts.
func IsRoot(dir string) bool {
	return exists(filepath.Join(dir, authoritiesDir)) || exists(filepath.Join(dir, OperatorDir))
}

func exists(path string) bool {
	_, err := os.Stat(path)
	return !errors.Is(err, fs.ErrNotExist)
}

// Apply changes a directory, and describes its certificates. It reads all files before it writes one.
func Apply(dir string, c Change, now time.Time) ([]Entry, error) {
	if err := checkRoot(dir, c.Init); err != nil {
		return nil, err
	}

	holders, err := readHolders(dir, c.Add)
	if err != nil {
		return nil, err
	}
	authorities := map[Role]*pair{}
	for _, role := range []Role{Members, Clients} {
		if authorities[role], err = readAuthority(dir, role); err != nil {
			return nil, err
		}
	}

	var all []*pair
	for _, role := range []Role{Members, Clients} {
		if err := signAll(authorities[role], role, holders, c, now); err != nil {
			return nil, err
		}
		all = append(all, authorities[role])
	}

	token, err := readToken(dir, c.NewToken)
	if err != nil {
		return nil, err
	}

	members := authorities[Members]
	clients := authorities[Clients]
	files := slices.Concat(members.files(), clients.files(), []file{
		{filepath.Join(dir, OperatorDir, TokenFile), token},
		{filepath.Join(dir, OperatorDir, CAFile), members.certPEM()},
	})
	for _, h := range holders {
		home := filepath.Dir(h.certPath)
		files = append(files, h.files()...)
		files = append(files, file{filepath.Join(home, CAFile), members.certPEM()})
		if h.role == Members {
			files = append(files, file{filepath.Join(home, ClientCAFile), clients.certPEM()}, file{filepath.Join(home, TokenFile), token})
		}
		all = append(all, h.pair)
	}

	if err := os.MkdirAll(dir, 0o700); err != nil {
		return nil, err
	}
	for _, f := range files {
		if err := f.write(dir); err != nil {
			return nil, err
		}
	}
	return describe(all), nil
}

// List describes the certificates of a directory. It needs no keys.
func List(dir string) ([]Entry, error) {
	var all []*pair
	patterns := []string{
		authoritiesDir + "/" + string(Clients) + ".crt",
		authoritiesDir + "/" + string(Members) + ".crt",
		string(Members) + "/*/" + CertFile,
		string(Clients) + "/*/" + CertFile,
		CertFile,
	}
	for _, pattern := range patterns {
		paths, err := fs.Glob(os.DirFS(dir), pattern)
		if err != nil {
			return nil, err
		}
		for _, path := range paths {
			p := &pair{certPath: filepath.Join(dir, path), state: Kept}
			if err := p.readCert(); err != nil {
				return nil, err
			}
			all = append(all, p)
		}
	}
	if len(all) == 0 {
		return nil, fmt.Errorf("%s has no certificates", dir)
	}
	return describe(all), nil
}

func describe(all []*pair) (entries []Entry) {
	for _, p := range all {
		entries = append(entries, Entry{p.certPath, p.names(), p.chain[0].NotAfter, p.state})
	}
	return entries
}

// checkRoot refuses to create authorities that the cluster would not know.
func checkRoot(dir string, init bool) error {
	switch {
	case exists(filepath.Join(dir, CAFile)):
		return fmt.Errorf("%s is the directory of one node or operator: want the one that has %s/", dir, authoritiesDir)
	case !init && !IsRoot(dir):
		return fmt.Errorf("%s has no authorities: name the cluster's directory, or for a new cluster run `cert init`", dir)
	}
	return nil
}

func readAuthority(dir string, role Role) (*pair, error) {
	base := filepath.Join(dir, authoritiesDir, string(role))
	p, err := readPair(base+".crt", base+".key")
	used := slices.ContainsFunc([]string{OperatorDir, string(Members), string(Clients)}, func(sub string) bool {
		return exists(filepath.Join(dir, sub))
	})
	if err == nil && used && p.chain == nil {
		err = fmt.Errorf("%s.crt is missing: put it back, since the cluster would refuse a new authority", base)
	}
	return p, err
}

// A holder is a member or client.
type holder struct {
	*pair
	role  Role
	names []string // that it shall have
}

// readHolders returns the existing holders and the requested ones.
func readHolders(dir string, add []Request) ([]*holder, error) {
	var requests []Request
	for _, role := range []Role{Members, Clients} {
		entries, err := os.ReadDir(filepath.Join(dir, string(role)))
		if err != nil && !errors.Is(err, fs.ErrNotExist) {
			return nil, err
		}
		for _, e := range entries {
			if exists(filepath.Join(dir, string(role), e.Name(), CertFile)) && e.IsDir() {
				requests = append(requests, Request{Role: role, Dir: e.Name()})
			}
		}
	}
	requests, err := merge(requests, add)
	if err != nil {
		return nil, err
	}
	var holders []*holder
	for _, r := range requests {
		home := filepath.Join(dir, string(r.Role), r.Dir)
		p, err := readPair(filepath.Join(home, CertFile), filepath.Join(home, KeyFile))
		if err != nil {
			return nil, err
		}
		holders = append(holders, &holder{p, r.Role, union(p.names(), r.Names)})
	}
	return holders, nil
}

// readToken returns the contents of the token's file, or new ones.
func readToken(dir string, replace bool) ([]byte, error) {
	const advice = "copy it from a member's directory, or replace it with `cert renew -token`"
	path := filepath.Join(dir, OperatorDir, TokenFile)
	token, err := textfile.Read(path)
	switch missing := errors.Is(err, fs.ErrNotExist); {
	case replace, missing && !exists(filepath.Join(dir, string(Members))):
		return []byte(rand.Text() + "\n"), nil
	case missing:
		return nil, fmt.Errorf("%w: %s", err, advice)
	case err == nil && len(bytes.TrimSpace(token)) == 0: // it would overwrite the members' copies
		return nil, fmt.Errorf("%s is empty: %s", path, advice)
	}
	return token, err
}
