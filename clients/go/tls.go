package stator

import (
	"bytes"
	"cmp"
	"crypto/tls"
	"crypto/x509"
	"os"
	"path/filepath"
	"slices"
	"sync"
)

// certificates are the trusted CAs and the client's certificate, which are read again when they are renewed.
type certificates struct {
	// A path is empty if it wasn't given.
	caFile, certFile, keyFile string

	mutex    sync.Mutex
	contents [][]byte
	config   *tls.Config
}

func (o Options) certificates(scheme string) (*certificates, error) {
	c := &certificates{}
	if scheme == "https" {
		caFile, certFile := o.tlsFiles()
		c.caFile = absolute(caFile)
		c.certFile = absolute(certFile)
	}
	if c.certFile != "" {
		c.keyFile = absolute(cmp.Or(o.CertKey, os.Getenv("STATOR_CERT_KEY"), c.certFile))
	}
	return c, c.load()
}

// absolute lets the program change its directory later.
func absolute(path string) string {
	if full, err := filepath.Abs(path); err == nil && path != "" {
		return full
	}
	return path
}

// current returns the configuration for a new connection.
func (c *certificates) current() *tls.Config {
	c.mutex.Lock()
	defer c.mutex.Unlock()
	// A pipe can be read only once.
	if !slices.ContainsFunc([]string{c.caFile, c.certFile, c.keyFile}, isSpecialFile) {
		// During a renewal, the files may be missing or may not match. The next connection tries again.
		_ = c.load()
	}
	return c.config
}

func isSpecialFile(path string) bool {
	info, err := os.Stat(path)
	return err == nil && !info.Mode().IsRegular()
}

// load replaces the configuration if the files have changed and are valid.
func (c *certificates) load() error {
	ca, caErr := readOptionalPEM(c.caFile)
	cert, certErr := readOptionalPEM(c.certFile)
	key, keyErr := readOptionalPEM(c.keyFile)
	contents := [][]byte{ca, cert, key}
	if err := cmp.Or(caErr, certErr, keyErr); err != nil || slices.EqualFunc(contents, c.contents, bytes.Equal) {
		return err
	}
	config := &tls.Config{MinVersion: tls.VersionTLS12}
	if c.caFile != "" {
		config.RootCAs = x509.NewCertPool()
		if !config.RootCAs.AppendCertsFromPEM(ca) {
			return invalid("%s must hold the CA's certificate as PEM", c.caFile)
		}
	}
	if c.certFile != "" {
		pair, err := tls.X509KeyPair(cert, key)
		if err != nil {
			return invalid("%s and %s must hold a certificate and its unencrypted key as PEM", c.certFile, c.keyFile)
		}
		config.Certificates = []tls.Certificate{pair}
	}
	c.contents = contents
	c.config = config
	return nil
}

func readOptionalPEM(path string) ([]byte, error) {
	if path == "" {
		return nil, nil
	}
	return readPEM(path)
}
