package certdir

import (
	"crypto/x509"
	"io/fs"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele/internal/text/textfile"
)

var (
	start = time.Date(2030, 1, 1, 0, 0, 0, 0, time.UTC)
	first = Change{Init: true, Valid: year, Add: []Request{{Members, "a", []string{"a", "10.0.0.1"}}, {Clients, "mailer", []string{"mailer"}}}}
)

func contents(t *testing.T, dir string) map[string]string {
	files := map[string]string{}
	require.NoError(t, fs.WalkDir(os.DirFS(dir), ".", func(path string, d fs.DirEntry, err error) error {
		if err != nil || d.IsDir() {
			return err
		}
		text, err := os.ReadFile(filepath.Join(dir, path))
		files[path] = string(text)
		return err
	}))
	return files
}

func apply(t *testing.T, dir string, c Change, now time.Time) map[string]string {
	_, err := Apply(dir, c, now)
	require.NoError(t, err)
	return contents(t, dir)
}

func verify(cert, authority, name string, usage x509.ExtKeyUsage, now time.Time) error {
	roots := x509.NewCertPool()
	roots.AppendCertsFromPEM([]byte(authority))
	_, err := textfile.Certificates([]byte(cert))[0].Verify(x509.VerifyOptions{Roots: roots, DNSName: name, KeyUsages: []x509.ExtKeyUsage{usage}, CurrentTime: now})
	return err
}

func TestAClientIsNoMember(t *testing.T) {
	files := apply(t, t.TempDir(), first, start)
	member, client := files["members/a/tls.crt"], files["clients/mailer/tls.crt"]
	require.NoError(t, verify(member, files["clients/mailer/ca.crt"], "a", x509.ExtKeyUsageServerAuth, start.Add(-time.Minute)))
	require.NoError(t, verify(member, files["operator/ca.crt"], "10.0.0.1", x509.ExtKeyUsageServerAuth, start))
	require.NoError(t, verify(client, files["members/a/clients.crt"], "mailer", x509.ExtKeyUsageClientAuth, start))
	require.Error(t, verify(client, files["members/a/ca.crt"], "mailer", x509.ExtKeyUsageClientAuth, start))
	require.NotContains(t, files, "clients/mailer/token")
	require.Equal(t, files["operator/token"], files["members/a/token"])
}

func TestRepeatingChangesNothing(t *testing.T) {
	dir := t.TempDir()
	before := apply(t, dir, first, start)
	require.Equal(t, before, apply(t, dir, first, start.Add(time.Hour)))
	for _, lost := range []string{"members/a/ca.crt", "members/a/token", "operator/ca.crt"} {
		require.NoError(t, os.Remove(filepath.Join(dir, lost)))
	}
	require.Equal(t, before, apply(t, dir, first, start))

	after := apply(t, dir, Change{Valid: year, Add: []Request{{Members, "a", []string{"api.example"}}}}, start)
	for _, name := range []string{"a", "10.0.0.1", "api.example"} {
		require.NoError(t, verify(after["members/a/tls.crt"], before["operator/ca.crt"], name, x509.ExtKeyUsageServerAuth, start))
	}
}

func TestRenewedFilesWorkWithOldOnes(t *testing.T) {
	dir := t.TempDir()
	old, authorities := apply(t, dir, first, start), map[string]bool{}
	for now := start; now.Before(start.Add(25 * year)); {
		now = now.Add(year - 24*time.Hour)
		next := apply(t, dir, Change{Renew: true, Valid: year}, now)
		for _, certs := range []map[string]string{old, next} {
			for _, trust := range []map[string]string{old, next} {
				require.NoError(t, verify(certs["members/a/tls.crt"], trust["clients/mailer/ca.crt"], "a", x509.ExtKeyUsageServerAuth, now))
				require.NoError(t, verify(certs["clients/mailer/tls.crt"], trust["members/a/clients.crt"], "mailer", x509.ExtKeyUsageClientAuth, now))
			}
		}
		require.Equal(t, old["members/a/tls.key"], next["members/a/tls.key"])
		require.Equal(t, old["members/a/token"], next["members/a/token"])
		old, authorities[next["operator/ca.crt"]] = next, true
	}
	require.Len(t, authorities, 3)
}

func TestMistakesAreRefusedAndChangeNothing(t *testing.T) {
	remove := func(path string) func(string) error {
		return func(dir string) error { return os.RemoveAll(filepath.Join(dir, path)) }
	}
	other := t.TempDir()
	apply(t, other, Change{Init: true, Valid: year, Add: []Request{{Members, "b", []string{"b"}}}}, start)
	for want, c := range map[string]struct {
		spoil  func(dir string) error
		sub    string
		change Change
	}{
		"would refuse a new authority": {remove("authorities"), "", first},
		"members.key is missing":       {remove("authorities/members.key"), "", first},
		"copy it from a member":        {remove("operator/token"), "", first},
		"directory of one node":        {nil, "members/a", first},
		"has no authorities":           {nil, "typo", Change{Add: first.Add}},
		"differ only in case":          {nil, "", Change{Add: []Request{{Clients, "Mailer", []string{"Mailer"}}}}},
		"token is empty": {func(dir string) error {
			return os.Truncate(filepath.Join(dir, "operator/token"), 0)
		}, "", first},
		"from another authority": {func(dir string) error {
			return os.CopyFS(filepath.Join(dir, "members/b"), os.DirFS(filepath.Join(other, "members/b")))
		}, "", Change{Renew: true, Valid: year}},
	} {
		dir := t.TempDir()
		apply(t, dir, first, start)
		if c.spoil != nil {
			require.NoError(t, c.spoil(dir))
		}
		before := contents(t, dir)
		_, err := Apply(filepath.Join(dir, c.sub), c.change, start)
		require.ErrorContains(t, err, want)
		require.Equal(t, before, contents(t, dir), want)
	}
}

func TestOnlyAnExplicitValidityBringsAnExpiryNearer(t *testing.T) {
	dir := t.TempDir()
	until := func(c Change, now time.Time) time.Time {
		return textfile.Certificates([]byte(apply(t, dir, c, now)["members/a/tls.crt"]))[0].NotAfter
	}

	end := until(Change{Init: true, Add: first.Add, Valid: 5 * year}, start)
	require.Equal(t, end, until(Change{Renew: true}, start.Add(year)))
	require.Equal(t, end, until(Change{Add: []Request{{Members, "a", []string{"api"}}}}, start.Add(year)))
	require.Equal(t, end.Add(DefaultValid), until(Change{Renew: true}, end))
	require.Equal(t, end.Add(time.Hour), until(Change{Renew: true, Valid: time.Hour}, end))
}

func TestOtherProgramsFilesAreIgnored(t *testing.T) {
	dir := t.TempDir()
	for path := range apply(t, dir, first, start) {
		for ; path != "."; path = filepath.Dir(path) {
			for _, name := range []string{".DS_Store", "._" + filepath.Base(path)} {
				require.NoError(t, os.WriteFile(filepath.Join(dir, filepath.Dir(path), name), []byte("other"), 0o600))
			}
		}
	}

	apply(t, dir, Change{Renew: true}, start)
	entries, err := List(dir)
	require.NoError(t, err)
	require.Len(t, entries, 4)
}
