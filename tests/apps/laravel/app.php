<?php
// Articles on Laravel's schema builder and Eloquent, in tables with a prefix. Prints its SQL: see ../record.

require 'Illuminate/Database/autoload.php';

use Illuminate\Database\Capsule\Manager as DB;
use Illuminate\Database\Eloquent\{Model, SoftDeletes};
use Illuminate\Database\QueryException;
use Illuminate\Support\Carbon;

[, $kind, $port, $version] = $argv;
$server = ['database' => 'laravel', 'host' => '127.0.0.1', 'port' => $port];
$db = new DB();
$db->addConnection(['prefix' => 'lv_', 'prefix_indexes' => true] + match ($kind) {
    'postgres' => ['driver' => 'pgsql', 'username' => 'postgres'] + $server,
    'sqlite' => ['driver' => 'sqlite', 'database' => ':memory:', 'foreign_key_constraints' => true],
    default => ['driver' => 'mysql', 'username' => 'root', 'charset' => 'utf8mb4', 'collation' => 'utf8mb4_unicode_ci',
        'strict' => true] + $server,
});
$db->setAsGlobal();
$db->bootEloquent();
Carbon::setTestNow('2024-01-02 03:04:05'); // so that two recordings are the same

class User extends Model
{
    protected $guarded = [];

    public function articles()
    {
        return $this->hasMany(Article::class);
    }
}

class Article extends Model
{
    use SoftDeletes;

    protected $guarded = [];
    protected $casts = ['options' => 'array'];
}

// Inline the bound values as PDO sends them: as strings, except for numbers on MySQL and SQLite.
DB::connection()->beforeExecuting(function ($sql, $bindings, $connection) use ($kind) {
    $values = $connection->prepareBindings($bindings);
    echo preg_replace_callback('/\?/', function () use (&$values, $connection, $kind) {
        $value = array_shift($values);
        return is_int($value) && $kind != 'postgres' ? $value : ($value === null ? 'null' : $connection->getPdo()->quote($value));
    }, $sql), ";\n";
});

function answers($name, $answer, $question)
{
    echo "-- $name: answers ", var_export($answer, true), "\n";
    $question() === $answer or throw new Exception($name);
}

function done($name, $action)
{
    echo "-- $name: done\n";
    $action();
}

function refused($name, $action)
{
    echo "-- $name: refused\n";
    try {
        $action();
    } catch (QueryException) {
        return;
    }
    throw new Exception($name);
}

echo "-- Laravel $version on $kind, written by tests/apps/record.\n-- schema\n";
DB::schema()->create('users', function ($table) {
    $table->id();
    $table->string('name');
    $table->string('email')->unique();
    $table->timestamp('email_verified_at')->nullable();
    $table->timestamps();
});
DB::schema()->create('sessions', function ($table) {
    $table->string('id')->primary();
    $table->foreignId('user_id')->nullable();
    $table->longText('payload');
    $table->integer('last_activity')->index();
});
DB::schema()->create('articles', function ($table) {
    $table->id();
    $table->foreignId('user_id')->constrained()->cascadeOnDelete();
    $table->enum('status', ['draft', 'published'])->default('draft');
    $table->boolean('featured')->default(false);
    $table->json('options')->nullable();
    $table->timestamp('seen_at')->useCurrent();
    $table->timestamps();
    $table->softDeletes();
});

echo "-- rows\n";
$ann = User::create(['name' => 'Ann', 'email' => 'ann@example.org']);
$bob = User::create(['name' => 'Bob', 'email' => 'bob@example.org', 'email_verified_at' => '2024-02-29 00:00:00']);
DB::table('sessions')->insert(['id' => 'a1', 'user_id' => 1, 'payload' => 'YTozOnt9', 'last_activity' => 1704164645]);
$ann->articles()->create(['status' => 'published', 'featured' => true, 'options' => ['lang' => 'de']]);
$bob->articles()->create();
$bob->articles()->create()->delete();

answers('a moment', 'Ann', fn () => User::whereNull('email_verified_at')->where('created_at', Carbon::now())->value('name'));
answers('a day', 'Bob', fn () => User::whereDate('email_verified_at', '2024-02-29')->value('name'));
answers('a session', 'YTozOnt9', fn () => DB::table('sessions')->where('last_activity', '>', 1704164000)->value('payload'));
answers('booleans', 1, fn () => Article::where('featured', true)->where('status', 'published')->count());
answers('softly deleted', 1, fn () => $bob->articles()->count());
answers('a name without case', 1, fn () => User::where('name', $kind == 'postgres' ? 'ilike' : 'like', 'ANN')->count());
answers('a key in JSON', 1, fn () => Article::where('options->lang', 'de')->count());
done('an article without id', fn () => $ann->articles()->create());
answers('defaults', 4, fn () => $ann->articles()->where('status', 'draft')->where('featured', false)
    ->where('seen_at', '>', Carbon::now())->value('id'));
done('a user, known or not', fn () => User::upsert([['name' => 'Anne', 'email' => $ann->email]], ['email'], ['name']));
answers('who was known', 'Anne', fn () => User::whereKey(1)->value('name'));
refused('an address twice', fn () => User::create(['name' => 'x', 'email' => $bob->email]));
done('an author goes', fn () => $bob->delete());
answers('and his articles', 0, fn () => $bob->articles()->withTrashed()->count());
refused('a status that is none', fn () => $ann->articles()->create(['status' => 'lost']));
