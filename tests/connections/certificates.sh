# Creates test certificates in the current directory. All except the CAs share server.key.
set -e
# Loading the system's trust store would take most of each command's time.
export SSL_CERT_FILE=/dev/null
for name in ca other intermediate constrained server; do
  openssl genpkey -algorithm ec -pkeyopt ec_paramgen_curve:P-256 -out $name.key
done
self_signed() { name=$1 key=$2 subject=$3; shift 3; openssl req -x509 -days 2 -key "$key.key" -subj "/CN=$subject" -out "$name.crt" "$@"; }
# NAME KEY COMMON_NAME ISSUER DAYS [EXTENSION...]. Without extensions, OpenSSL before 3.2 writes X.509 version 1.
issue() {
  name=$1 key=$2 subject=$3 issuer=$4 days=$5; shift 5
  printf '%s\n' "$@" >extensions
  openssl req -new -key "$key.key" -subj "/CN=$subject" |
    openssl x509 -req -days "$days" -CA "$issuer.crt" -CAkey "$issuer.key" -CAcreateserial ${1:+-extfile extensions} -out "$name.crt"
}
self_signed ca ca authority
# The same name as the real CA, so that only the signature tells them apart.
self_signed other other authority
self_signed constrained constrained constrained -addext 'nameConstraints=critical,permitted;DNS:example.test'
self_signed self-signed server localhost
issue server server localhost ca 2 subjectAltName=IP:127.0.0.1
issue other-name server localhost ca 2 subjectAltName=DNS:db.example.test
issue version-1 server localhost ca 2
issue client server app ca 2
issue expired server localhost ca 0
issue outside-constraints server localhost constrained 2
issue intermediate intermediate intermediate ca 2 basicConstraints=CA:TRUE
issue chain server localhost intermediate 2
cat intermediate.crt >>chain.crt
issue signed-by-leaf server leaf server 2
cat server.crt >>signed-by-leaf.crt
chmod a+rx . && chmod a+r ./*
